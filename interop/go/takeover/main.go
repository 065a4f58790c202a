// A standby of three members takes over from three members of etcd: killed at each step and taken back, and then under load.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/cluster"
)

var (
	binary = flag.String("binary", "", "quorate")
	etcd   = flag.String("etcd", "", "etcd")
	dir    = flag.String("dir", "", "an empty directory")
	port   = flag.Int("port", 25700, "the first of 15 ports")
	force  = flag.Bool("force", false, "kill etcd, and force the take-over")
)

const (
	stopHook = `cd "$ETCD_HOME"; [ ! -e "$SOURCE_NAME.pid" ] || { kill -9 "$(cat "$SOURCE_NAME.pid")"; rm "$SOURCE_NAME.pid"; }`
	// The file of arguments has one on each line, and none with a space.
	startHook = `cd "$ETCD_HOME"; [ -e "$SOURCE_NAME.pid" ] || { "$ETCD_PROGRAM" $(cat "$SOURCE_NAME.args") >> "$SOURCE_NAME.log" 2>&1 & echo $! > "$SOURCE_NAME.pid"; }`
)

type trial struct{ source, standby *cluster.Cluster }

// check panics, so that the servers are stopped.
func check(holds bool, format string, values ...any) {
	if !holds {
		log.Panicf(format, values...)
	}
}

func must(err error) { check(err == nil, "%v", err) }

func await(what string, holds func() bool) {
	for deadline := time.Now().Add(30 * time.Second); !holds(); time.Sleep(50 * time.Millisecond) {
		check(time.Now().Before(deadline), "timed out: %s", what)
	}
}

func shell(name string, arguments ...string) *exec.Cmd {
	command := exec.Command(name, arguments...)
	command.Env = append(os.Environ(), "ETCD_HOME="+*dir, "ETCD_PROGRAM="+*etcd)
	return command
}

func (t *trial) hook(script string) {
	for _, member := range t.source.Members {
		command := shell("sh", "-c", script)
		command.Env = append(command.Env, "SOURCE_NAME="+member.Name)
		must(command.Run())
	}
}

// ctl runs a verb of `standby`, and kills it when it prints a line that begins with `last`.
func (t *trial) ctl(last string, words ...string) (said string, err error) {
	command := shell(*binary, append([]string{"ctl", "--endpoints", strings.Join(t.standby.Endpoints(), ","), "standby"}, words...)...)
	out, err := command.StdoutPipe()
	must(err)
	command.Stderr = command.Stdout
	must(command.Start())
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if said += lines.Text() + "\n"; last != "" && strings.HasPrefix(lines.Text(), last) {
			_ = command.Process.Kill()
		}
	}
	return said, command.Wait()
}

func (t *trial) succeeds(words ...string) {
	said, err := t.ctl("", words...)
	check(err == nil, "%v: %s", words, said)
}

func (t *trial) refuses(reason string, words ...string) {
	said, err := t.ctl("", words...)
	check(err != nil && strings.Contains(said, reason), "%v: %s", words, said)
}

func (t *trial) awaitAgreement() {
	await("agreement", func() bool { _, err := t.ctl("", "take-over", "--dry-run"); return err == nil })
}

func connect(endpoints []string) *clientv3.Client {
	client, err := cluster.Connect(endpoints...)
	must(err)
	return client
}

func put(endpoints []string) (int64, error) {
	client := connect(endpoints)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	reply, err := client.Put(ctx, "probe", "")
	if err != nil {
		return 0, err
	}
	return reply.Header.Revision, nil
}

func (t *trial) start() {
	for _, member := range t.source.Members {
		arguments := append(member.Args, "--heartbeat-interval=30", "--election-timeout=300", "--strict-reconfig-check=false")
		must(os.WriteFile(filepath.Join(*dir, member.Name+".args"), []byte(strings.Join(arguments, "\n")), 0o600))
	}
	t.hook(startHook)
	var learner []string
	for i, member := range t.standby.Members {
		learner = append(learner, fmt.Sprintf("http://127.0.0.1:%d", *port+12+i))
		member.Args = append(append([]string{"server"}, member.Args...), "--standby-of-etcd", t.source.Members[0].Peer,
			"--standby-listen-peer-url", learner[i], "--listen-takeover-urls", "http://"+t.source.Members[i].Client)
	}
	must(t.standby.StartAll())
	await("etcd", func() bool { _, err := put(t.source.Endpoints()); return err == nil })
	client := connect(t.source.Endpoints())
	defer client.Close()
	_, err := client.MemberAddAsLearner(context.Background(), learner)
	must(err)
	t.awaitAgreement()
}

func (t *trial) killAtEachStep() {
	for _, last := range []string{"stage Fencing", "fenced", "applied", "stage Stopping", "ran --stop-hook", "stage Serving"} {
		said, _ := t.ctl(last, "take-over", "--stop-hook", stopHook)
		check(strings.Contains(said, last), "the take-over did not reach %q: %s", last, said)
		_, _ = t.ctl("stage Returning", "go-back", "--start-hook", startHook)
		t.succeeds("go-back", "--start-hook", startHook)
		await("a write to etcd", func() bool { _, err := put(t.source.Endpoints()); return err == nil })
		_, err := put(t.standby.Endpoints())
		check(err != nil, "after a kill at %q both sides accept writes", last)
		t.awaitAgreement()
	}
	t.refuses("still listens", "take-over", "--stop-hook", "true", "--timeout", "1s")
	t.succeeds("go-back", "--start-hook", startHook)
	t.refuses("the source has a leader", "take-over", "--force")
}

func main() {
	flag.Parse()
	must(os.Mkdir(filepath.Join(*dir, "standby"), 0o700))
	t := &trial{cluster.New(*etcd, *dir, *port), cluster.New(*binary, filepath.Join(*dir, "standby"), *port+6)}
	defer t.standby.KillAll()
	defer t.hook(stopHook)
	t.start()
	if *force {
		t.hook(stopHook)
		said, err := t.ctl("", "take-over", "--force")
		check(err == nil && strings.Contains(said, "will be missing"), "%s", said)
		revision, err := put(t.source.Endpoints())
		check(revision > 1_000_000_000, "a write after the forced take-over: revision %d, %v", revision, err)
	} else {
		t.killAtEachStep()
		t.underLoad()
	}
	t.refuses("has changed since it took over", "go-back", "--start-hook", startHook)
}
