// Streams and events. The device lags behind the host by `queue_depth` launches, until the host waits for it.

#include "device.h"

constexpr int QUERIES_MAX = 4096;  // an event that the host only polls completes at last

struct Event { Clock clock; uint64_t launched = 0; int queries = 0; };

static Event &event_of(cudaEvent_t handle) { return *(Event *)handle; }
static bool seen_complete(Device &gpu, const Event &event) {
    return std::ranges::all_of(event.clock, [&](auto &entry) { return entry.second <= gpu.host[entry.first]; });
}

extern "C" {

cudaError_t cudaDeviceGetStreamPriorityRange(int *least, int *greatest) {
    return *least = 0, *greatest = -5, cudaSuccess;
}
cudaError_t cudaStreamCreate(cudaStream_t *stream) { return *stream = (cudaStream_t) new char, cudaSuccess; }
cudaError_t cudaStreamCreateWithFlags(cudaStream_t *stream, unsigned) { return cudaStreamCreate(stream); }
cudaError_t cudaStreamCreateWithPriority(cudaStream_t *stream, unsigned, int) { return cudaStreamCreate(stream); }
cudaError_t cudaStreamDestroy(cudaStream_t) { return cudaSuccess; }
cudaError_t cudaStreamSynchronize(cudaStream_t stream) {
    LOCKED;
    if (is_capturing(stream) || forbids_unsafe_calls()) return refuse_in_capture();
    return gpu.wait_for(stream), cudaSuccess;
}
cudaError_t cudaStreamQuery(cudaStream_t stream) { return cudaStreamSynchronize(stream); }
cudaError_t cudaDeviceSynchronize() {
    LOCKED;
    if (forbids_unsafe_calls()) return refuse_in_capture();
    return gpu.wait_for_all(), cudaSuccess;
}
cudaError_t cudaStreamWaitEvent(cudaStream_t stream, cudaEvent_t event, unsigned) {
    LOCKED;
    return merge(gpu.streams[stream], event_of(event).clock), cudaSuccess;
}

cudaError_t cudaEventCreate(cudaEvent_t *event) { return *event = (cudaEvent_t) new Event, cudaSuccess; }
cudaError_t cudaEventCreateWithFlags(cudaEvent_t *event, unsigned) { return cudaEventCreate(event); }
cudaError_t cudaEventDestroy(cudaEvent_t event) { return delete &event_of(event), cudaSuccess; }
cudaError_t cudaEventRecord(cudaEvent_t event, cudaStream_t stream) {
    LOCKED;
    return event_of(event) = {gpu.tick(stream), gpu.launched}, cudaSuccess;
}
cudaError_t cudaEventRecordWithFlags(cudaEvent_t event, cudaStream_t stream, unsigned) {
    return cudaEventRecord(event, stream);
}
cudaError_t cudaEventSynchronize(cudaEvent_t event) {
    LOCKED;
    if (forbids_unsafe_calls()) return refuse_in_capture();
    if (!seen_complete(gpu, event_of(event))) gpu.count("syncs", "event");
    return gpu.learn(event_of(event).clock), cudaSuccess;
}
cudaError_t cudaEventQuery(cudaEvent_t handle) {
    LOCKED;
    if (forbids_unsafe_calls()) return refuse_in_capture();
    Event &event = event_of(handle);
    const bool queued = !seen_complete(gpu, event) && gpu.launched - event.launched < gpu.settings.queue_depth;
    if (queued && ++event.queries < QUERIES_MAX) return cudaErrorNotReady;
    return gpu.learn(event.clock), cudaSuccess;
}
cudaError_t cudaEventElapsedTime(float *ms, cudaEvent_t first, cudaEvent_t last) {
    LOCKED;
    if (!seen_complete(gpu, event_of(first)) || !seen_complete(gpu, event_of(last))) return cudaErrorNotReady;
    return *ms = gpu.settings.launch_ms * (event_of(last).launched - event_of(first).launched), cudaSuccess;
}
}
