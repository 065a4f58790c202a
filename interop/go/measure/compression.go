package main

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	writers = 32
	// valueBytes is so large that links, and not requests, are the limit.
	valueBytes = 16 << 10
)

// compression puts JSON with and without compression between members, over slow links and over loopback.
func compression() {
	values := documents(1000)
	for _, rate := range []int{*megabits, 0} {
		var off, on [][]float64
		for range *rounds {
			off = append(off, putDocuments(values, rate, false))
			on = append(on, putDocuments(values, rate, true))
		}
		without, with := medians(off), medians(on)
		fmt.Printf("link_megabits=%d MB_per_s=%.1f/%.1f ratio=%.2f cpu_ms_per_MB=%.1f/%.1f sent_per_byte=%.2f/%.2f (off/on)\n",
			rate, without[0], with[0], with[0]/without[0], without[1], with[1], without[2], with[2])
	}
}

// putDocuments gives MB of values a second, the members' CPU in ms for each MB, and what a follower was sent for each byte.
func putDocuments(values []string, megabits int, compresses bool) []float64 {
	s := start(*binary, fmt.Sprintf("--peer-compression=%t %s", compresses, *more), megabits)
	defer s.stop()
	var next, bytes atomic.Int64
	var all sync.WaitGroup
	cpu, begun := s.cpuSeconds(), time.Now()
	for range writers {
		all.Go(func() {
			for time.Since(begun) < *duration {
				nth := int(next.Add(1)) % len(values)
				s.put(fmt.Sprint("pods/", nth), values[nth])
				bytes.Add(int64(len(values[nth])))
			}
		})
	}
	all.Wait()
	mb := float64(bytes.Load()) / 1e6
	return []float64{mb / time.Since(begun).Seconds(), 1e3 * (s.cpuSeconds() - cpu) / mb, metric(s.leader, sentBytes) / 2e6 / mb}
}

// documents makes lists of objects like Kubernetes' pods: the same fields, with random names, ids and addresses.
func documents(count int) (all []string) {
	const pod = `{"kind":"Pod","metadata":{"name":"web-%08x","namespace":"team-%d","uid":"%016x%016x","resourceVersion":"%d"},` +
		`"spec":{"nodeName":"node-%d","containers":[{"name":"web","image":"web:1.%d","resources":{"limits":{"cpu":"%dm"}}}]},` +
		`"status":{"phase":"Running","podIP":"10.0.%d.%d","conditions":[{"type":"Ready","status":"True"}]}}`
	r := rand.New(rand.NewPCG(1, 2))
	for range count {
		var pods []string
		for size := 0; size < valueBytes; size += len(pods[len(pods)-1]) {
			pods = append(pods, fmt.Sprintf(pod, r.Uint32(), r.IntN(50), r.Uint64(), r.Uint64(), r.IntN(1e8),
				r.IntN(500), r.IntN(30), 100*r.IntN(20), r.IntN(256), r.IntN(256)))
		}
		all = append(all, "["+strings.Join(pods, ",")+"]")
	}
	return all
}
