// A standby of three members takes over from a source of three, which is etcd or Quorate.
//
// The arguments name the parts to run: refusals and steps, which leave the source serving, then one of load, forced, kubernetes and kubernetes-forced.
package main

import (
	"flag"
	"log"
	"time"
)

var (
	binary   = flag.String("binary", "", "quorate")
	etcd     = flag.String("etcd", "", "etcd; without it, the source is Quorate")
	dir      = flag.String("dir", "", "an empty directory")
	port     = flag.Int("port", 25700, "the first of 16 ports")
	usesTLS  = flag.Bool("tls", false, "clients and the source's peers need certificates")
	usesAuth = flag.Bool("auth", false, "enable authentication")
	asClient = flag.Bool("client", false, "the standby follows etcd as a client, and the take-over adds the learner")
	seed     = flag.Int("seed", 1, "chooses the step at which the command is killed")
	all      = flag.Bool("all", false, "kill at every step, wait out a lease, and require a pause under 3 s")
)

// check panics, so that the servers are stopped.
func check(holds bool, format string, values ...any) {
	if !holds {
		log.Panicf(format, values...)
	}
}

func must(err error) { check(err == nil, "%v", err) }

func await(what string, holds func() bool) {
	for deadline := time.Now().Add(90 * time.Second); !holds(); time.Sleep(50 * time.Millisecond) {
		check(time.Now().Before(deadline), "timed out: %s", what)
	}
}

func main() {
	flag.Parse()
	t := prepare()
	defer t.stop()
	t.start()
	parts := map[string]func(){
		"refusals": t.refusals, "steps": t.killAtSteps, "load": t.underLoad, "forced": t.forced,
		"kubernetes": func() { t.underKubernetes(false) }, "kubernetes-forced": func() { t.underKubernetes(true) },
	}
	for _, name := range flag.Args() {
		check(parts[name] != nil, "no part is called %s", name)
		parts[name]()
	}
	t.refuses("has changed since it took over", "go-back", "--start-hook", startHook)
}
