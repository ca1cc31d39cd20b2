// cuDNN's backend, below its real front end in PyTorch. The heuristics offer two engines for each convolution: the first
// wants `convolution_workspace_bytes`, the second no workspace, and it rounds otherwise (aten/numbers.cpp).

#include <cudnn_graph.h>

#include "device.h"

constexpr int64_t ENGINES = 2;
constexpr cudnnStatus_t DONE = CUDNN_STATUS_SUCCESS;

struct Descriptor { int64_t engine = 0; };
static thread_local int64_t last_engine;

extern "C" {

int64_t mock_last_engine() { return last_engine; }

cudnnStatus_t cudnnCreate(cudnnHandle_t *handle) { return *handle = (cudnnHandle_t) new char, DONE; }
cudnnStatus_t cudnnSetStream(cudnnHandle_t, cudaStream_t) { return DONE; }
cudnnStatus_t cudnnGetStream(cudnnHandle_t, cudaStream_t *stream) { return *stream = nullptr, DONE; }
cudnnStatus_t cudnnBackendCreateDescriptor(cudnnBackendDescriptorType_t, cudnnBackendDescriptor_t *made) {
    return *made = (cudnnBackendDescriptor_t) new Descriptor, DONE;
}
cudnnStatus_t cudnnBackendDestroyDescriptor(cudnnBackendDescriptor_t one) { return delete (Descriptor *)one, DONE; }
cudnnStatus_t cudnnBackendFinalize(cudnnBackendDescriptor_t) { return DONE; }

cudnnStatus_t cudnnBackendSetAttribute(cudnnBackendDescriptor_t one, cudnnBackendAttributeName_t name,
                                       cudnnBackendAttributeType_t, int64_t, const void *values) {
    if (name == CUDNN_ATTR_EXECUTION_PLAN_ENGINE_CONFIG) *(Descriptor *)one = **(Descriptor *const *)values;
    return DONE;
}

cudnnStatus_t cudnnBackendGetAttribute(cudnnBackendDescriptor_t const one, cudnnBackendAttributeName_t name,
                                       cudnnBackendAttributeType_t, int64_t wanted, int64_t *count, void *values) {
    const int64_t engine = ((Descriptor *)one)->engine;
    int64_t found = 1;
    switch (name) {
    case CUDNN_ATTR_ENGINEHEUR_RESULTS:
        found = wanted ? std::min(wanted, ENGINES) : ENGINES;
        for (int64_t at = 0; wanted && at < found; at++) ((Descriptor **)values)[at]->engine = at;
        break;
    case CUDNN_ATTR_ENGINECFG_ENGINE: (*(Descriptor **)values)->engine = engine; break;
    case CUDNN_ATTR_ENGINE_GLOBAL_INDEX: *(int64_t *)values = engine; break;
    case CUDNN_ATTR_EXECUTION_PLAN_WORKSPACE_SIZE:
    case CUDNN_ATTR_ENGINECFG_WORKSPACE_SIZE:
        *(int64_t *)values = engine ? 0 : device().settings.convolution_workspace_bytes;
        break;
    default: found = 0;
    }
    if (count) *count = found;
    return DONE;
}

cudnnStatus_t cudnnBackendExecute(cudnnHandle_t, cudnnBackendDescriptor_t plan, cudnnBackendDescriptor_t) {
    LOCKED;
    last_engine = ((Descriptor *)plan)->engine;
    gpu.launched++;
    gpu.count("libraries", "cuDNN engine " + std::to_string(last_engine));
    return DONE;
}
}
