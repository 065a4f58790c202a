package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"quorate/interop/cluster"
)

const (
	nodesPath  = "/api/v1/nodes"
	leasesPath = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
)

// apiServer is a kube-apiserver that knows all members, and a client of it.
type apiServer struct {
	cluster.Member
	url    string
	client http.Client
}

// object is the part of an object or a list that is read here.
type object struct {
	Metadata struct {
		UID     string
		Version int64 `json:"resourceVersion,string"`
	}
}

// startAPIServer starts one that shows the store the certificate of `user`.
func startAPIServer(s *store, user string, port int, flags ...string) *apiServer {
	api := &apiServer{url: fmt.Sprintf("https://127.0.0.1:%d", port)}
	api.client.Transport = &http.Transport{TLSClientConfig: s.tls, MaxIdleConnsPerHost: workersMax}
	// With the feature gate, it is ready only when every cache has made its first list.
	api.Process = exec.Command("kube-apiserver", strings.Fields(fmt.Sprintf(`--etcd-servers=https://%s
		--etcd-cafile=ca.pem --etcd-certfile=%s.pem --etcd-keyfile=%[2]s.key --bind-address=127.0.0.1 --secure-port=%d
		--advertise-address=10.1.0.1 --service-cluster-ip-range=10.2.0.0/24 --endpoint-reconciler-type=none
		--tls-cert-file=host.pem --tls-private-key-file=host.key --client-ca-file=ca.pem
		--service-account-key-file=host.pem --service-account-signing-key-file=host.key --service-account-issuer=%s
		--feature-gates=WatchCacheInitializationPostStartHook=true`, strings.Join(s.Endpoints(), ",https://"), user, port, api.url))...)
	api.Process.Args = append(api.Process.Args, flags...)
	log := must(os.Create("apiserver-" + user + ".log"))
	defer log.Close()
	api.Process.Stdout, api.Process.Stderr = log, log
	// Trades memory for CPU, which it shares with the members.
	api.Process.Env = append(os.Environ(), "GOGC=400")
	api.Process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	succeed(api.Process.Start())
	for _, path := range []string{"/readyz", "/api/v1/namespaces/kube-node-lease"} {
		await("the API server", func() bool { _, err := api.text("GET", path, ""); return err == nil })
	}
	return api
}

// refusal is a response with the status of an error.
type refusal struct {
	status  int
	message string
}

func (r refusal) Error() string { return fmt.Sprint(r.status, " ", r.message) }

func (a *apiServer) open(ctx context.Context, method, path, body string) (io.ReadCloser, error) {
	request := must(http.NewRequestWithContext(ctx, method, a.url+path, strings.NewReader(body)))
	request.Header.Set("Content-Type", "application/json")
	if method == "PATCH" {
		request.Header.Set("Content-Type", "application/strategic-merge-patch+json")
	}
	response, err := a.client.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= 300 {
		defer response.Body.Close()
		var status struct{ Message string }
		// Not every refusal is JSON.
		_ = json.NewDecoder(response.Body).Decode(&status)
		return nil, refusal{response.StatusCode, status.Message}
	}
	return response.Body, nil
}

func (a *apiServer) text(method, path, body string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	stream, err := a.open(ctx, method, path, body)
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	return io.ReadAll(stream)
}

func (a *apiServer) call(method, path, body string) (reply object, err error) {
	text, err := a.text(method, path, body)
	if err == nil {
		err = json.Unmarshal(text, &reply)
	}
	return reply, err
}

// counters gives a family of the API server's metrics, summed by resource.
func (a *apiServer) counters(family string) map[string]int64 {
	series := regexp.MustCompile(`\n` + family + `\{.*resource="([a-z]+).*\} (\S+)`)
	counts := map[string]int64{}
	for _, match := range series.FindAllSubmatch(must(a.text("GET", "/metrics", "")), -1) {
		counts[string(match[1])] += int64(must(strconv.ParseFloat(string(match[2]), 64)))
	}
	return counts
}

// cacheLists gives the number of times that each resource's watch cache was filled by a list.
func (a *apiServer) cacheLists() map[string]int64 {
	return a.counters("apiserver_watch_cache_initializations_total")
}

func (a *apiServer) droppedWatchers() int64 {
	dropped := a.counters("apiserver_terminated_watchers_total")
	return dropped["nodes"] + dropped["leases"]
}

// watcher follows one resource as an informer does: it resumes a watch that ends.
type watcher struct {
	path   string
	cancel context.CancelFunc
	ends   atomic.Int64
	// last is the resource version of the latest event, and seen has those of all.
	last atomic.Int64
	seen sync.Map
}

func (a *apiServer) watch(path string) *watcher {
	ctx, cancel := context.WithCancel(context.Background())
	w := &watcher{path: path, cancel: cancel}
	w.last.Store(must(a.call("GET", path+"?limit=1", "")).Metadata.Version)
	go func() {
		for {
			stream, err := a.open(ctx, "GET", fmt.Sprint(path, "?watch=1&timeoutSeconds=86400&resourceVersion=", w.last.Load()), "")
			if err == nil {
				w.read(stream)
			}
			if ctx.Err() != nil {
				return
			}
			check(err == nil, "the watch of %s is refused: %v", path, err)
			w.ends.Add(1)
		}
	}()
	return w
}

func (w *watcher) read(stream io.ReadCloser) {
	defer stream.Close()
	var event struct {
		Type   string
		Object json.RawMessage
	}
	for events := json.NewDecoder(stream); events.Decode(&event) == nil; {
		check(event.Type == "MODIFIED", "the watch of %s has got %s: %s", w.path, event.Type, event.Object)
		var changed object
		succeed(json.Unmarshal(event.Object, &changed))
		version := changed.Metadata.Version
		check(version > w.last.Load(), "the watch of %s has got version %d after %d", w.path, version, w.last.Load())
		w.seen.Store(version, nil)
		w.last.Store(version)
	}
}

// expect waits for the events of these resource versions.
func (w *watcher) expect(versions []int64) {
	check(len(versions) > 0, "nothing was written to %s", w.path)
	for _, version := range versions {
		await("an event of "+w.path, func() bool { return w.last.Load() >= version })
		_, isSeen := w.seen.Load(version)
		check(isSeen, "the watch of %s has missed version %d", w.path, version)
	}
}
