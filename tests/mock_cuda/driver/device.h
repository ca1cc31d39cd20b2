// The state of the mock GPU: its memory, its streams, and what each stream is known to have waited for.
//
// Device memory is host memory, and work is done when it is queued. Asynchrony is modelled instead. Each stream has a
// vector clock, so two accesses to one address that no event or wait orders are a race, even if the allocator has given
// the address to another tensor in between. A copy to pinned memory arrives only once the host has seen it complete.
#pragma once

#include <cuda_runtime_api.h>

#include <algorithm>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <list>
#include <map>
#include <mutex>
#include <set>
#include <string>

#include "../settings.h"

using Stream = const void *;
using Clock = std::map<Stream, uint64_t>;

inline void merge(Clock &into, const Clock &other) {
    for (auto [stream, tick] : other) into[stream] = std::max(into[stream], tick);
}

// Allocations: their sizes by address.
struct Allocations : std::map<uintptr_t, size_t> {
    size_t total = 0;

    bool holds(const void *pointer) const {
        const auto next = upper_bound((uintptr_t)pointer);
        return next != begin() && (uintptr_t)pointer < std::prev(next)->first + std::prev(next)->second;
    }
};

// The latest read, or the latest write, of each address by one stream: disjoint ranges by their start.
struct Access { uintptr_t end; uint64_t tick; const char *what; };
struct Accesses : std::map<uintptr_t, Access> {
    iterator first_ending_after(uintptr_t address) {
        const auto next = upper_bound(address);
        return next != begin() && std::prev(next)->second.end > address ? std::prev(next) : next;
    }

    void record(uintptr_t start, Access access) {
        for (auto at = first_ending_after(start); at != end() && at->first < access.end;) {
            const auto [from, old] = *at;
            at = erase(at);
            if (from < start) (*this)[from] = {start, old.tick, old.what};
            if (old.end > access.end) (*this)[access.end] = old;
        }
        (*this)[start] = access;
    }
};

// A copy between pinned and device memory that the host has not yet seen complete.
struct PendingCopy { Stream stream; uint64_t tick; void *host; std::string bytes; bool to_host; };

// graphs.cpp
bool is_capturing(Stream stream);
cudaError_t capture_launch();     // counts one for the graph; fails once the capture is invalid
bool forbids_unsafe_calls();      // to this thread: those that allocate, free, or ask the device
cudaError_t refuse_in_capture();  // invalidates it
inline thread_local bool replaying;  // then a graph's work counts as its one launch

struct Device {
    std::recursive_mutex lock;
    Settings settings{};
    Allocations memory, pinned;
    std::map<Stream, Clock> streams;
    Clock host;
    std::map<Stream, Accesses> reads, writes;
    std::list<PendingCopy> copies;
    uint64_t launched = 0;                   // on all streams
    std::map<std::string, uint64_t> counts;  // by "kind\tname", see `Counts` in __init__.py
    std::set<std::string> races;

    size_t free_bytes() const {
        return settings.vram_bytes - std::min(settings.vram_bytes, memory.total + settings.taken_bytes);
    }

    void count(const char *kind, const std::string &name, uint64_t amount = 1) {
        if (!replaying) counts[kind + ("\t" + name)] += amount;
    }

    Clock &tick(Stream stream) {
        Clock &clock = streams[stream];
        merge(clock, host);
        clock[stream]++;
        return clock;
    }

    void launch(Stream stream, const char *kind, const std::string &name) {
        if (is_capturing(stream)) return (void)capture_launch();
        tick(stream);
        launched += !replaying;
        count(kind, name);
    }

    // `what` accesses device memory on `stream`. The text must live as long as the process.
    void touch(Stream stream, const void *pointer, size_t bytes, bool write, const char *what) {
        if (!bytes) return;
        if (is_capturing(stream))
            return mock_record([=](Stream on) { return mock_touch(on, pointer, bytes, write, what), true; });
        Clock &clock = tick(stream);
        const uintptr_t start = (uintptr_t)pointer, end = start + bytes;
        auto check = [&](std::map<Stream, Accesses> &earlier, const char *verb) {
            for (auto &[other, accesses] : earlier) {
                if (other == stream) continue;
                for (auto at = accesses.first_ending_after(start); at != accesses.end() && at->first < end; ++at)
                    if (at->second.tick > clock[other])
                        race(std::string(what) + (write ? " writes what " : " reads what ") + at->second.what +
                             " may still " + verb + " on another stream");
            }
        };
        check(writes, "write");
        if (write) check(reads, "read");
        (write ? writes : reads)[stream].record(start, {end, clock[stream], what});
    }

    // The host has seen that all work up to `clock` is complete.
    void learn(const Clock &clock) {
        merge(host, clock);
        copies.remove_if([&](PendingCopy &copy) {
            if (copy.tick > host[copy.stream]) return false;
            if (copy.to_host) std::memcpy(copy.host, copy.bytes.data(), copy.bytes.size());
            else if (std::memcmp(copy.host, copy.bytes.data(), copy.bytes.size()))
                race("the host wrote to pinned memory that an upload may still read");
            return true;
        });
    }

    void wait_for(Stream stream) {
        count("syncs", "stream");
        learn(streams[stream]);
    }

    void wait_for_all() {
        count("syncs", "device");
        for (auto &[stream, clock] : streams) learn(clock);
    }

    void race(const std::string &text) {
        races.insert(text);
        if (!settings.abort_on_race) return;
        std::fprintf(stderr, "race on the mock GPU: %s\n", text.c_str());
        std::abort();
    }
};

inline Device &device() {
    static Device *one = new Device;  // never freed: PyTorch's destructors still call the runtime
    return *one;
}

// Declares `gpu`, and holds its lock until the end of the block.
#define LOCKED Device &gpu = device(); std::lock_guard guard(gpu.lock)

inline thread_local cudaError_t last_error;
inline cudaError_t failed(cudaError_t error) { return last_error = error; }

// kernels.cpp: checks a launch configuration as CUDA does, and counts the launch.
cudaError_t queue_kernel(const char *name, dim3 grid, dim3 block, size_t shared_bytes, Stream stream);
