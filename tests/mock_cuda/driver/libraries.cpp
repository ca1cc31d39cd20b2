// cuBLAS, cuFFT, NVML and other calls that need no state: each succeeds, and those that would launch work are counted.
// They ignore their arguments, so NVIDIA's declarations of them must not be included here.

#include "device.h"

#define SUCCEEDS(name) extern "C" int name() { return 0; }
#define LAUNCHES(name) extern "C" int name() { LOCKED; return gpu.launched++, gpu.count("libraries", #name), 0; }
#define HANDLE(create, destroy) \
    extern "C" int create(char **handle) { return *handle = new char[8](), 0; } \
    extern "C" int destroy(char *handle) { return delete[] handle, 0; }

// ---- the runtime and the driver

SUCCEEDS(__cudaRegisterFatBinaryEnd) SUCCEEDS(__cudaUnregisterFatBinary) SUCCEEDS(__cudaRegisterVar)
SUCCEEDS(cuInit) SUCCEEDS(cuCtxSetCurrent) SUCCEEDS(cuCtxPushCurrent_v2) SUCCEEDS(cuCtxPopCurrent_v2)
SUCCEEDS(cuModuleUnload) SUCCEEDS(cuFuncSetAttribute) SUCCEEDS(cuFuncSetCacheConfig)

// ---- cuBLAS

HANDLE(cublasCreate_v2, cublasDestroy_v2)
HANDLE(cublasLtMatmulDescCreate, cublasLtMatmulDescDestroy)
HANDLE(cublasLtMatrixLayoutCreate, cublasLtMatrixLayoutDestroy)
HANDLE(cublasLtMatmulPreferenceCreate, cublasLtMatmulPreferenceDestroy)
SUCCEEDS(cublasSetStream_v2) SUCCEEDS(cublasSetWorkspace_v2) SUCCEEDS(cublasSetMathMode) SUCCEEDS(cublasGetMathMode)
SUCCEEDS(cublasSetPointerMode_v2) SUCCEEDS(cublasGetPointerMode_v2) SUCCEEDS(cublasSetSmCountTarget)
SUCCEEDS(cublasLtMatmulDescSetAttribute) SUCCEEDS(cublasLtMatrixLayoutSetAttribute)
SUCCEEDS(cublasLtMatmulPreferenceSetAttribute)
#define PRODUCTS(type) \
    LAUNCHES(cublas##type##gemm_v2) LAUNCHES(cublas##type##gemv_v2) LAUNCHES(cublas##type##gemmStridedBatched) \
    LAUNCHES(cublas##type##trsm_v2) LAUNCHES(cublas##type##trsmBatched)
PRODUCTS(S) PRODUCTS(D) PRODUCTS(C) PRODUCTS(Z)
LAUNCHES(cublasSdot_v2) LAUNCHES(cublasDdot_v2) LAUNCHES(cublasCdotu_v2) LAUNCHES(cublasCdotc_v2) LAUNCHES(cublasDotEx)
LAUNCHES(cublasGemmEx) LAUNCHES(cublasSgemmEx) LAUNCHES(cublasGemmStridedBatchedEx) LAUNCHES(cublasLtMatmul)
extern "C" int cublasLtMatmulAlgoGetHeuristic(long, long, long, long, long, long, long, int, long, int *found) {
    return *found = 1, 0;
}

// ---- cuFFT

SUCCEEDS(cufftDestroy) SUCCEEDS(cufftSetAutoAllocation) SUCCEEDS(cufftSetStream) SUCCEEDS(cufftSetWorkArea)
LAUNCHES(cufftXtExec)
extern "C" int cufftCreate(int *plan) { return *plan = 1, 0; }
extern "C" int cufftXtMakePlanMany(int, int, long, long, long, long, int, long, long, long, int, long, size_t *bytes) {
    return *bytes = 0, 0;
}

// ---- cuDNN's batch normalization and grid sampler. The real library serves descriptors, for which it needs no device.

#define NO_WORKSPACE(name, ...) extern "C" int name(__VA_ARGS__, size_t *bytes) { return *bytes = 0, 0; }
NO_WORKSPACE(cudnnGetBatchNormalizationForwardTrainingExWorkspaceSize, long, long, long, long, long, long, long, long)
NO_WORKSPACE(cudnnGetBatchNormalizationBackwardExWorkspaceSize, long, long, long, long, long, long, long, long, long, long)
NO_WORKSPACE(cudnnGetBatchNormalizationTrainingExReserveSpaceSize, long, long, long, long, long)
LAUNCHES(cudnnBatchNormalizationForwardTrainingEx) LAUNCHES(cudnnBatchNormalizationBackwardEx)
LAUNCHES(cudnnBatchNormalizationForwardInference)
LAUNCHES(cudnnSpatialTfSamplerForward) LAUNCHES(cudnnSpatialTfSamplerBackward)

// ---- NVML. Each process sees only its own use of the GPU.

#define NOT_SUPPORTED(name) extern "C" int name() { return 3; }
#define READS(name, type, value) extern "C" int name(void *, type *found) { return *found = (value), 0; }
SUCCEEDS(nvmlInit) SUCCEEDS(nvmlInit_v2) SUCCEEDS(nvmlInitWithFlags) SUCCEEDS(nvmlShutdown)
READS(nvmlDeviceGetHandleByIndex_v2, void *, &device()) READS(nvmlDeviceGetHandleByUUID, void *, &device())
READS(nvmlDeviceGetHandleByPciBusId_v2, void *, &device()) READS(nvmlDeviceGetMinorNumber, unsigned, 0)
READS(nvmlDeviceGetPowerUsage, unsigned, 30000) READS(nvmlDeviceGetUtilizationRates, uint64_t, 0)
READS(nvmlDeviceGetComputeRunningProcesses, unsigned, 0)
NOT_SUPPORTED(nvmlDeviceGetProcessUtilization) NOT_SUPPORTED(nvmlDeviceGetTemperature)
NOT_SUPPORTED(nvmlDeviceGetNvLinkRemoteDeviceType) NOT_SUPPORTED(nvmlDeviceGetNvLinkRemotePciInfo_v2)
NOT_SUPPORTED(nvmlDeviceGetGpuFabricInfoV)

extern "C" {
int nvmlDeviceGetCount_v2(unsigned *count) { return *count = 1, 0; }
int nvmlSystemGetCudaDriverVersion_v2(int *version) { return *version = device().settings.driver, 0; }
int nvmlSystemGetDriverVersion(char *text, unsigned size) { return snprintf(text, size, "580.0.0"), 0; }
int nvmlDeviceGetName(void *, char *text, unsigned size) { return snprintf(text, size, "%s", device().settings.name), 0; }
int nvmlDeviceGetUUID(void *, char *text, unsigned size) {
    return snprintf(text, size, "GPU-11111111-1111-1111-1111-111111111111"), 0;
}
int nvmlDeviceGetMemoryInfo(void *, size_t total_free_used[3]) {
    LOCKED;
    total_free_used[0] = gpu.settings.vram_bytes;
    total_free_used[1] = gpu.free_bytes();
    total_free_used[2] = gpu.settings.vram_bytes - gpu.free_bytes();
    return 0;
}
}
