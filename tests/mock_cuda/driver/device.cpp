// What the runtime and the driver say about the GPU, and the functions through which tests see it.

#include "device.h"

#include <cuda.h>
#include <dlfcn.h>

static const CUcontext CONTEXT = (CUcontext)0x7000000000C0;
static int not_supported() { return CUDA_ERROR_NOT_SUPPORTED; }

extern "C" {

// ---- for tests

Settings *mock_settings() { return &device().settings; }
size_t mock_settings_size() { return sizeof(Settings); }
size_t mock_used_bytes() { return device().memory.total; }

void mock_touch(Stream stream, const void *pointer, size_t bytes, bool write, const char *what) {
    LOCKED;
    static auto *names = new std::set<std::string>;
    gpu.touch(stream, pointer, bytes, write, names->emplace(what).first->c_str());
}

// Lines of kind, name and count since the last call.
const char *mock_take_counts() {
    LOCKED;
    static std::string text;
    text.clear();
    for (auto &[name, count] : gpu.counts) text += name + "\t" + std::to_string(count) + "\n";
    gpu.counts.clear();
    return text.c_str();
}

const char *mock_take_races() {
    LOCKED;
    static std::string text;
    text.clear();
    for (auto &race : gpu.races) text += race + "\n";
    gpu.races.clear();
    return text.c_str();
}

// ---- the runtime

cudaError_t cudaGetDeviceCount(int *count) {
    const char *visible = getenv("CUDA_VISIBLE_DEVICES");
    *count = !visible || (*visible && *visible != '-');
    if (device().settings.driver < CUDART_VERSION) return failed(cudaErrorInsufficientDriver);
    return *count ? cudaSuccess : cudaErrorNoDevice;
}
cudaError_t cudaGetDevice(int *index) { return *index = 0, cudaSuccess; }
cudaError_t cudaSetDevice(int index) { return index ? failed(cudaErrorInvalidDevice) : cudaSuccess; }
cudaError_t cudaDriverGetVersion(int *version) { return *version = device().settings.driver, cudaSuccess; }
cudaError_t cudaRuntimeGetVersion(int *version) { return *version = CUDART_VERSION, cudaSuccess; }
cudaError_t cudaPeekAtLastError() { return last_error; }
cudaError_t cudaGetLastError() {
    const cudaError_t error = last_error;
    last_error = cudaSuccess;
    return error;
}
cudaError_t cudaDeviceGetPCIBusId(char *text, int size, int) {
    return snprintf(text, size, "0000:01:00.0"), cudaSuccess;
}

cudaError_t cudaGetDeviceProperties(cudaDeviceProp *found, int) {
    const Settings &card = device().settings;
    cudaDeviceProp &p = *found = {};
    std::strcpy(p.name, card.name);
    std::memset(&p.uuid, 0x11, sizeof p.uuid);
    p.major = card.major, p.minor = card.minor, p.multiProcessorCount = card.processors;
    p.totalGlobalMem = card.vram_bytes, p.l2CacheSize = 4 << 20;
    p.warpSize = 32, p.pciBusID = 1, p.unifiedAddressing = 1;
    p.sharedMemPerBlock = 48 << 10, p.sharedMemPerBlockOptin = card.shared_bytes;
    p.sharedMemPerMultiprocessor = card.shared_bytes + 1024;
    p.regsPerBlock = p.regsPerMultiprocessor = 65536;
    p.maxThreadsPerBlock = p.maxThreadsDim[0] = p.maxThreadsDim[1] = 1024, p.maxThreadsDim[2] = 64;
    p.maxGridSize[0] = INT32_MAX, p.maxGridSize[1] = p.maxGridSize[2] = 65535;
    p.maxThreadsPerMultiProcessor = card.major == 7 ? 1024 : card.minor || card.major == 12 ? 1536 : 2048;
    p.maxBlocksPerMultiProcessor = 16;
    return cudaSuccess;
}

cudaError_t cudaDeviceGetAttribute(int *value, cudaDeviceAttr attribute, int) {
    cudaDeviceProp p;
    cudaGetDeviceProperties(&p, 0);
    switch (attribute) {
    case cudaDevAttrComputeCapabilityMajor: *value = p.major; break;
    case cudaDevAttrComputeCapabilityMinor: *value = p.minor; break;
    case cudaDevAttrMultiProcessorCount: *value = p.multiProcessorCount; break;
    case cudaDevAttrMaxGridDimX: *value = p.maxGridSize[0]; break;
    case cudaDevAttrMaxGridDimY: *value = p.maxGridSize[1]; break;
    case cudaDevAttrMaxGridDimZ: *value = p.maxGridSize[2]; break;
    case cudaDevAttrMaxThreadsPerBlock: *value = p.maxThreadsPerBlock; break;
    case cudaDevAttrMaxThreadsPerMultiProcessor: *value = p.maxThreadsPerMultiProcessor; break;
    case cudaDevAttrMaxSharedMemoryPerBlock: *value = p.sharedMemPerBlock; break;
    case cudaDevAttrMaxSharedMemoryPerBlockOptin: *value = p.sharedMemPerBlockOptin; break;
    case cudaDevAttrMaxSharedMemoryPerMultiprocessor: *value = p.sharedMemPerMultiprocessor; break;
    case cudaDevAttrWarpSize: *value = p.warpSize; break;
    default: *value = 0;
    }
    return cudaSuccess;
}

// ---- the driver

cudaError_t cudaGetDriverEntryPointByVersion(const char *name, void **function, unsigned, unsigned long long,
                                             cudaDriverEntryPointQueryResult *result) {
    *function = dlsym(RTLD_DEFAULT, name);
    if (!*function) *function = (void *)not_supported;
    if (result) *result = cudaDriverEntryPointSuccess;
    return cudaSuccess;
}
CUresult cuGetErrorString(CUresult, const char **text) { return *text = "the mock driver refuses", CUDA_SUCCESS; }
// NVRTC asks for an undocumented table, to cache what it compiles.
CUresult cuGetExportTable(const void **, const CUuuid *) { return CUDA_ERROR_NOT_SUPPORTED; }
CUresult cuDeviceGet(CUdevice *found, int index) {
    return *found = index, index ? CUDA_ERROR_INVALID_DEVICE : CUDA_SUCCESS;
}
CUresult cuDeviceGetAttribute(int *value, CUdevice_attribute attribute, CUdevice) {
    return (CUresult)cudaDeviceGetAttribute(value, (cudaDeviceAttr)attribute, 0);
}
CUresult cuDevicePrimaryCtxRetain(CUcontext *context, CUdevice) { return *context = CONTEXT, CUDA_SUCCESS; }
CUresult cuDevicePrimaryCtxGetState(CUdevice, unsigned *flags, int *active) {
    return *flags = 0, *active = 1, CUDA_SUCCESS;
}
CUresult cuCtxGetCurrent(CUcontext *context) { return *context = CONTEXT, CUDA_SUCCESS; }
}
