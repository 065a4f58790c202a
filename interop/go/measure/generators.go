package main

import (
	"fmt"
	"os/exec"
	"strings"
)

// generators gives one cluster the same loads from etcd's tools/benchmark and from `quorate bench`, in turn. Generators that share cores
// with the servers take CPU from them, each another amount, so the servers get -server-cpus and the generators -generator-cpus.
// Behind slow links, by -megabits, the cluster alone is the limit for puts.
func generators() {
	s := start(*binary, *more, *megabits)
	defer s.stop()
	for _, m := range s.Members {
		check(exec.Command("taskset", "--all-tasks", "--cpu-list", "--pid", *serverCPUs, fmt.Sprint(m.Process.Process.Pid)).Run())
	}
	key := strings.Repeat("k", 64)
	s.put(key, strings.Repeat("v", 256))
	kinds := []struct{ ours, theirs string }{
		{"put,keys=100", "put --key-size 64 --val-size 256 --key-space-size 100"},
		{"get,keys=1", "range " + key + " --consistency l"},
	}
	fmt.Println("| Load | requests / s: etcd's generator, ours | p50 ms | ours / etcd's |")
	for _, kind := range kinds {
		for _, clients := range []int{1, 100} {
			var theirs, ours [][]float64
			for round := range *rounds {
				said := s.generate(*ourBench, "bench --load %s,clients=%d --rounds 1 --seconds %.0f", kind.ours, clients, duration.Seconds())
				ours = append(ours, []float64{figure(said, `operations / s \|`), figure(said, `p50 ms \|`)})
				said = s.generate(*benchmark, "%s --precise --conns %d --clients %d --total %.0f", kind.theirs, max(1, clients/10), clients, ours[round][0]*duration.Seconds())
				theirs = append(theirs, []float64{figure(said, "Requests/sec:"), 1e3 * figure(said, "50% in")})
			}
			a, b := medians(theirs), medians(ours)
			fmt.Printf("| %s,clients=%d | %.0f, %.0f | %.2f, %.2f | %.3f, %.3f |\n", kind.ours, clients, a[0], b[0], a[1], b[1], b[0]/a[0], b[1]/a[1])
		}
	}
}

// generate runs a generator against the leader, and gives what it says.
func (s *servers) generate(program, format string, values ...any) string {
	line := append([]string{"--cpu-list", *generatorCPUs, program}, strings.Fields(fmt.Sprintf(format, values...))...)
	return string(must(exec.Command("taskset", append(line, "--endpoints", s.leader.Client)...).Output()))
}
