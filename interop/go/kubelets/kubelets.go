package main

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// workersMax bounds the requests in flight. Each worker stands for a share of the nodes.
	workersMax = 64
	// A kubelet tries an update this often, and reports its status once for this many renewals.
	attemptsMax       = 5
	renewalsPerStatus = 30
	retryPause        = 200 * time.Millisecond
)

// kubelets sends the writes of idle nodes.
type kubelets struct {
	api     *apiServer
	leases  []object
	workers sync.WaitGroup
	ends    atomic.Bool
	began   time.Time
	lasted  time.Duration

	mu sync.Mutex
	// The resource versions of the acknowledged writes.
	renewals, statuses []int64
	// Of each renewal, with its retries.
	latencies []time.Duration
	// The number of failed attempts, by their error.
	failures map[string]int
}

func name(node int) string { return fmt.Sprintf("node-%07d", node) }

func now() string { return time.Now().UTC().Format("2006-01-02T15:04:05.000000Z") }

func nodeJSON(node int) string {
	var images []string
	for image := range 20 {
		images = append(images, fmt.Sprintf(`{"names":["registry.example.com/service-%d@sha256:%x"],"sizeBytes":100000000}`, image, sha256.Sum256([]byte{byte(image)})))
	}
	return fmt.Sprintf(`{"metadata":{"name":%q,"labels":{"kubernetes.io/hostname":%[1]q,"kubernetes.io/os":"linux"}},
		"status":{"capacity":{"cpu":"8","memory":"32Gi","pods":"110"},"conditions":[{"type":"Ready","status":"True"}],"images":[%s]}}`,
		name(node), strings.Join(images, ","))
}

// leaseJSON replaces `last`, which is empty for a new lease.
func leaseJSON(node int, last object) string {
	version := ""
	if last.Metadata.Version > 0 {
		version = fmt.Sprint(last.Metadata.Version)
	}
	return fmt.Sprintf(`{"metadata":{"name":%q,"uid":%q,"resourceVersion":%q},"spec":{"holderIdentity":%[1]q,"leaseDurationSeconds":40,"renewTime":%[4]q}}`,
		name(node), last.Metadata.UID, version, now())
}

// register creates each node and its lease.
func register(api *apiServer) *kubelets {
	k := &kubelets{api: api, leases: make([]object, *nodes), failures: map[string]int{}}
	create := func(path, body string) {
		k.retry(func(isRepeated bool) error {
			_, err := api.call("POST", path, body)
			if refused, is := errors.AsType[refusal](err); is && isRepeated && refused.status == http.StatusConflict {
				return nil
			}
			return err
		})
	}
	for worker := range workersMax {
		k.workers.Go(func() {
			for node := worker; node < *nodes; node += workersMax {
				create(nodesPath, nodeJSON(node))
				create(leasesPath, leaseJSON(node, object{}))
			}
		})
	}
	k.workers.Wait()
	return k
}

// retry counts failed attempts, and ends the run where a kubelet would give up.
func (k *kubelets) retry(request func(isRepeated bool) error) {
	for attempts := 1; ; attempts++ {
		err := request(attempts > 1)
		if err == nil {
			return
		}
		check(attempts < attemptsMax, "a write has failed %d times: %v", attempts, err)
		k.mu.Lock()
		k.failures[err.Error()]++
		k.mu.Unlock()
		time.Sleep(retryPause)
	}
}

// start renews the leases in turn. Workers that are behind the rate do not pause.
func (k *kubelets) start() {
	k.began = time.Now()
	for worker := range min(workersMax, *nodes) {
		k.workers.Go(func() {
			for round := 0; ; round++ {
				for node := worker; node < *nodes; node += workersMax {
					turn := round**nodes + node
					time.Sleep(time.Until(k.began.Add(time.Duration(turn) * time.Second / time.Duration(*rate))))
					if k.ends.Load() {
						return
					}
					k.renew(node)
					if (round+node)%renewalsPerStatus == 0 {
						k.reportStatus(node, round)
					}
				}
			}
		})
	}
}

func (k *kubelets) renew(node int) {
	path, lease, began := leasesPath+"/"+name(node), &k.leases[node], time.Now()
	k.retry(func(isRepeated bool) (err error) {
		// A failed attempt may have been applied.
		if isRepeated || lease.Metadata.Version == 0 {
			if *lease, err = k.api.call("GET", path, ""); err != nil {
				return err
			}
		}
		*lease, err = k.api.call("PUT", path, leaseJSON(node, *lease))
		return err
	})
	k.mu.Lock()
	defer k.mu.Unlock()
	k.renewals, k.latencies = append(k.renewals, lease.Metadata.Version), append(k.latencies, time.Since(began))
}

func (k *kubelets) reportStatus(node, round int) {
	// The message makes it a change, since the time is kept in whole seconds.
	patch := fmt.Sprintf(`{"status":{"conditions":[{"type":"Ready","lastHeartbeatTime":%q,"message":"round %d"}]}}`, now(), round)
	var patched object
	k.retry(func(bool) (err error) {
		patched, err = k.api.call("PATCH", nodesPath+"/"+name(node)+"/status", patch)
		return err
	})
	k.mu.Lock()
	defer k.mu.Unlock()
	k.statuses = append(k.statuses, patched.Metadata.Version)
}

func (k *kubelets) renewed() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.renewals)
}

// awaitRenewals waits for so many more, and at least one.
func (k *kubelets) awaitRenewals(count int) {
	for wanted := k.renewed() + max(count, 1); k.renewed() < wanted; {
		before := k.renewed()
		await("a renewal", func() bool { return k.renewed() > before })
	}
}

func (k *kubelets) stop() {
	k.lasted = time.Since(k.began)
	k.ends.Store(true)
	k.workers.Wait()
}

func (k *kubelets) report() {
	slices.Sort(k.latencies)
	count, failed := len(k.latencies), 0
	for cause, times := range k.failures {
		fmt.Printf("%d attempts have failed with: %s\n", times, cause)
		failed += times
	}
	fmt.Printf("%d nodes: %d renewals and %d status updates, of which %d attempts had to be repeated\n", *nodes, count, len(k.statuses), failed)
	fmt.Printf("%.0f renewals a second, of %d that were due; p99 %v, slowest %v\n", float64(count)/k.lasted.Seconds(), *rate,
		k.latencies[count*99/100].Round(time.Millisecond), k.latencies[count-1].Round(time.Millisecond))
}
