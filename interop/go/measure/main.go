// Measure takes figures that need running servers, as bench/README.md and bench/kubernetes_scale.py use it. It judges nothing, and wants a quiet machine.
//
//	go run ./measure -binary SERVER [flags] compression|catch-up|beside|generators|resume|fill|join
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/cluster"
)

// patience bounds each wait for a server.
const patience = 5 * time.Minute

var (
	binary        = flag.String("binary", "", "the server, which takes etcd's flags")
	more          = flag.String("flags", "", "further flags for it, with spaces between")
	port          = flag.Int("port", 24890, "the first of nine ports")
	rounds        = flag.Int("rounds", 3, "how often two sides take turns; at least 3, for a median")
	duration      = flag.Duration("duration", 4*time.Second, "how long each load is measured")
	megabits      = flag.Int("megabits", 100, "compression, generators: the rate of the slow links, in Mb/s; 0 for none")
	keys          = flag.Int("keys", 1<<20, "catch-up: how many values of 1 KiB the state has")
	other         = flag.String("other", "", "beside: the server to compare with")
	benchmark     = flag.String("benchmark", "benchmark", "beside, generators: etcd's tools/benchmark")
	ourBench      = flag.String("quorate", "quorate", "generators: the program whose bench is compared")
	serverCPUs    = flag.String("server-cpus", "0", "generators: the cores of the members, as taskset takes them")
	generatorCPUs = flag.String("generator-cpus", "1", "generators: the cores of the generators")
	only          = flag.String("loads", "", "beside: only the loads whose names contain this")
	home          = flag.String("dir", "", "resume, fill: an empty directory; join: one that fill has filled")
	megabytes     = flag.Int("megabytes", 120, "resume, fill, join: the size of the values")
	putRate       = flag.Int("rate", 1000, "join: puts a second")
	joinLimit     = flag.Duration("limit", 10*time.Minute, "join: how long the new member may take")
)

func main() {
	flag.Parse()
	run := map[string]func(){"compression": compression, "catch-up": catchUp, "beside": beside, "generators": generators,
		"resume": resume, "fill": fillForJoin, "join": join}[flag.Arg(0)]
	if run == nil || *binary == "" || *rounds < 3 {
		fmt.Fprintln(os.Stderr, "usage: measure -binary SERVER [flags] compression|catch-up|beside|generators|resume|fill|join")
		flag.PrintDefaults()
		os.Exit(2)
	}
	run()
}

// check ends the program on an error; the servers end with it, and their logs stay.
func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "measure:", err)
		os.Exit(1)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func until(what string, isSo func() bool) {
	for begun := time.Now(); !isSo(); time.Sleep(20 * time.Millisecond) {
		if time.Since(begun) > patience {
			check(fmt.Errorf("waited %v for %s", patience, what))
		}
	}
}

// servers is a fresh cluster, and a client of its leader.
type servers struct {
	*cluster.Cluster
	dir    string
	leader *cluster.Member
	client *clientv3.Client
	links  []*link
}

// start runs three members. With a rate, each is reached by the others over a link of so many Mb/s.
func start(program, flags string, megabits int) *servers {
	s := &servers{dir: must(os.MkdirTemp("", "quorate-measure-"))}
	etcd := filepath.Join(s.dir, "etcd")
	check(os.Symlink(must(filepath.Abs(program)), etcd))
	s.Cluster = cluster.New(etcd, s.dir, *port)
	for i, m := range s.Members {
		m.Args = append(m.Args, strings.Fields(flags)...)
		if megabits > 0 {
			behind := fmt.Sprintf("127.0.0.1:%d", *port+6+i)
			m.Args = append(m.Args, "--listen-peer-urls", "http://"+behind)
			s.links = append(s.links, newLink(strings.TrimPrefix(m.Peer, "http://"), behind, megabits))
		}
	}
	check(s.StartAll())
	admin := must(cluster.Connect(s.Endpoints()...))
	defer admin.Close()
	until("a leader in "+s.dir, func() bool { s.leader = s.Leader(admin); return s.leader != nil })
	s.client = must(cluster.Connect(s.leader.Client))
	s.put("00000000", strings.Repeat("v", 256))
	return s
}

func (s *servers) put(key, value string) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	must(s.client.Put(ctx, key, value))
}

func (s *servers) stop() {
	s.client.Close()
	s.KillAll()
	for _, l := range s.links {
		l.Close()
	}
	check(os.RemoveAll(s.dir))
}
