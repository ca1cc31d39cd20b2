// CUDA graphs. Work on a capturing stream is recorded and not done; a replay does it, on the addresses and with the
// arguments of the capture. A call that CUDA forbids during a capture fails, and invalidates the capture.

#include <memory>
#include <thread>
#include <utility>
#include <vector>

#include "device.h"

struct Graph {
    std::vector<GraphNode> nodes;
    uint64_t launches = 0;  // which a replay takes the time of
};
using GraphHandle = std::shared_ptr<Graph>;  // what a cudaGraph_t and a cudaGraphExec_t point to

// One at a time, on one stream.
static struct {
    GraphHandle *graph;
    Stream stream;
    cudaStreamCaptureMode mode;
    std::thread::id thread;
    bool invalidated;
} capture;
static unsigned long long captures;
static thread_local cudaStreamCaptureMode thread_mode = cudaStreamCaptureModeGlobal;

bool is_capturing(Stream stream) { return capture.graph && stream == capture.stream; }

cudaError_t capture_launch() {
    if (capture.invalidated) return failed(cudaErrorStreamCaptureInvalidated);
    return (*capture.graph)->launches++, cudaSuccess;
}

cudaError_t refuse_in_capture() { return capture.invalidated = true, failed(cudaErrorStreamCaptureUnsupported); }

bool forbids_unsafe_calls() {
    if (!capture.graph || capture.mode == cudaStreamCaptureModeRelaxed) return false;
    if (capture.thread == std::this_thread::get_id()) return thread_mode != cudaStreamCaptureModeRelaxed;
    return capture.mode == cudaStreamCaptureModeGlobal && thread_mode == cudaStreamCaptureModeGlobal;
}

void mock_record(GraphNode node) { LOCKED; (*capture.graph)->nodes.push_back(std::move(node)); }

extern "C" {

bool mock_is_capturing(Stream stream) { LOCKED; return is_capturing(stream); }
size_t mock_recorded() { LOCKED; return (*capture.graph)->nodes.size(); }
void mock_forget_recorded(size_t kept) { LOCKED; (*capture.graph)->nodes.resize(kept); }
void mock_record_callback(bool (*callback)()) { mock_record([=](Stream) { return callback(); }); }

cudaError_t cudaThreadExchangeStreamCaptureMode(cudaStreamCaptureMode *mode) {
    return std::swap(*mode, thread_mode), cudaSuccess;
}
cudaError_t cudaStreamBeginCapture(cudaStream_t stream, cudaStreamCaptureMode mode) {
    LOCKED;
    if (!stream || capture.graph) return failed(cudaErrorStreamCaptureUnsupported);
    capture = {new GraphHandle(new Graph), stream, mode, std::this_thread::get_id(), false};
    return captures++, cudaSuccess;
}
cudaError_t cudaStreamEndCapture(cudaStream_t stream, cudaGraph_t *graph) {
    LOCKED;
    if (!is_capturing(stream)) return failed(cudaErrorIllegalState);
    const auto ended = std::exchange(capture, {});
    if (ended.invalidated) return delete ended.graph, *graph = nullptr, failed(cudaErrorStreamCaptureInvalidated);
    return *graph = (cudaGraph_t)ended.graph, cudaSuccess;
}
cudaError_t cudaStreamIsCapturing(cudaStream_t stream, cudaStreamCaptureStatus *status) {
    LOCKED;
    *status = !is_capturing(stream) ? cudaStreamCaptureStatusNone
              : capture.invalidated ? cudaStreamCaptureStatusInvalidated : cudaStreamCaptureStatusActive;
    return cudaSuccess;
}
cudaError_t cudaStreamGetCaptureInfo(cudaStream_t stream, cudaStreamCaptureStatus *status, unsigned long long *number,
                                     cudaGraph_t *graph, const cudaGraphNode_t **, const cudaGraphEdgeData **, size_t *count) {
    LOCKED;
    if (number) *number = captures;
    if (graph) *graph = (cudaGraph_t)capture.graph;
    if (count) *count = 0;
    return cudaStreamIsCapturing(stream, status);
}
cudaError_t cudaGraphGetNodes(cudaGraph_t graph, cudaGraphNode_t *, size_t *count) {
    return *count = (*(GraphHandle *)graph)->launches, cudaSuccess;
}
cudaError_t cudaGraphInstantiateWithFlags(cudaGraphExec_t *made, cudaGraph_t graph, unsigned long long) {
    return *made = (cudaGraphExec_t) new GraphHandle(*(GraphHandle *)graph), cudaSuccess;
}
cudaError_t cudaGraphDestroy(cudaGraph_t graph) { return delete (GraphHandle *)graph, cudaSuccess; }
cudaError_t cudaGraphExecDestroy(cudaGraphExec_t graph) { return delete (GraphHandle *)graph, cudaSuccess; }

// The nodes run without the lock: one that calls Python waits for threads that may want it.
cudaError_t cudaGraphLaunch(cudaGraphExec_t handle, cudaStream_t stream) {
    const Graph &graph = **(GraphHandle *)handle;
    if (const cudaError_t error = queue_kernel("cudaGraphLaunch", 1, 1, 0, stream)) return error;
    {
        LOCKED;
        gpu.launched += graph.launches;
    }
    replaying = true;
    const bool ran = std::ranges::all_of(graph.nodes, [&](const GraphNode &node) { return node(stream); });
    replaying = false;
    return ran ? cudaSuccess : failed(cudaErrorAssert);
}
}
