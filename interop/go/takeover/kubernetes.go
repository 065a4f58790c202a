package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"

	"quorate/interop/cluster"
)

const configMaps = "/api/v1/namespaces/default/configmaps"

type web struct{ http.Client }

func (w *web) open(ctx context.Context, method, url, body string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	must(err)
	request.Header.Set("Content-Type", "application/json")
	response, err := w.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= 300 {
		response.Body.Close()
		return nil, fmt.Errorf("%s: %s", url, response.Status)
	}
	return response.Body, nil
}

func (w *web) text(ctx context.Context, method, url, body string) (string, error) {
	stream, err := w.open(ctx, method, url, body)
	if err != nil {
		return "", err
	}
	defer stream.Close()
	text, err := io.ReadAll(stream)
	return string(text), err
}

// series gives a family's values by their labels.
func (w *web) series(name, url string) map[string]float64 {
	text, err := w.text(context.Background(), "GET", url+"/metrics", "")
	must(err)
	values := map[string]float64{}
	for line := range strings.Lines(text) {
		if words := strings.Fields(line); strings.HasPrefix(line, name+"{") || strings.HasPrefix(line, name+" ") {
			values[words[0]], err = strconv.ParseFloat(words[len(words)-1], 64)
			must(err)
		}
	}
	return values
}

// metric sums a family over its labels and these servers.
func (w *web) metric(name string, urls ...string) (sum float64) {
	for _, url := range urls {
		for _, value := range w.series(name, url) {
			sum += value
		}
	}
	return sum
}

// underKubernetes takes over below an API server that knows one member, as with kubeadm. Only a forced take-over may make its caches list again.
func (t *trial) underKubernetes(isForced bool) {
	check(*usesTLS && !*usesAuth, "the API server needs -tls, without -auth")
	api, ctx := fmt.Sprintf("https://127.0.0.1:%d", *port+15), context.Background()
	server := exec.Command("kube-apiserver", strings.Fields(fmt.Sprintf(`--etcd-servers=%s --etcd-cafile=ca.pem --etcd-certfile=host.pem --etcd-keyfile=host.key
		--bind-address=127.0.0.1 --secure-port=%d --advertise-address=10.1.0.1 --service-cluster-ip-range=10.2.0.0/24 --endpoint-reconciler-type=none
		--tls-cert-file=host.pem --tls-private-key-file=host.key --client-ca-file=ca.pem --feature-gates=WatchCacheInitializationPostStartHook=true
		--service-account-key-file=host.pem --service-account-signing-key-file=host.key --service-account-issuer=%s`, t.urls(t.source)[0], *port+15, api))...)
	log, err := os.Create("apiserver.log")
	must(err)
	server.Stdout, server.Stderr, server.SysProcAttr = log, log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(server.Start())
	defer (&cluster.Member{Process: server}).Kill()
	client := &web{http.Client{Transport: &http.Transport{TLSClientConfig: t.tls}}}
	for _, path := range []string{"/readyz", "/api/v1/namespaces/default"} {
		await("the API server", func() bool { _, err := client.text(ctx, "GET", api+path, ""); return err == nil })
	}

	stream, err := client.open(ctx, "GET", api+configMaps+"?watch=1&resourceVersion=0", "")
	must(err)
	names := make(chan string, 100_000)
	go func() {
		defer close(names)
		var event struct {
			Object struct{ Metadata struct{ Name string } }
		}
		for events := json.NewDecoder(stream); events.Decode(&event) == nil; {
			names <- event.Object.Metadata.Name
		}
	}()
	var creations writers
	creations.add("map", func(ctx context.Context, name string) (string, error) {
		_, err := client.text(ctx, "POST", api+configMaps, fmt.Sprintf(`{"metadata":{"name":%q}}`, name))
		return name, err
	})
	defer creations.stop()
	creations.awaitWrite()
	const listings, watches = "apiserver_watch_cache_initializations_total", "etcd_debugging_mvcc_watcher_total"
	listed, watched := client.metric(listings, api), client.metric(watches, t.urls(t.source)...)
	check(listed > 0 && watched > 0, "%v caches have %v watches", listed, watched)
	if isForced {
		before := client.series(listings, api)
		t.hook(stopHook)
		t.succeeds("take-over", "--force")
		creations.awaitWrite()
		await("new lists", func() bool {
			for resource, count := range client.series(listings, api) {
				if count == before[resource] {
					return false
				}
			}
			return true
		})
		fmt.Printf("the caches of all %d resources have listed again\n", len(before))
		return
	}
	t.succeeds("take-over", "--stop-hook", stopHook)
	await("the resumed watches", func() bool { return client.metric(watches, t.urls(t.standby)...) >= watched })
	creations.awaitWrite()
	creations.stop()
	for _, name := range creations.acked {
		for seen := ""; seen != name; {
			seen = next(names)
			check(seen != "", "the watch has ended before %s", name)
		}
	}
	again := client.metric(listings, api) - listed
	check(again == 0, "%v caches have listed again", again)
	fmt.Printf("%v watches of the API server went on without a list\n", watched)
	creations.report("ConfigMaps")
}
