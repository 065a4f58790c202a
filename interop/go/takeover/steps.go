package main

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// refusals makes the mistakes that the command must catch.
func (t *trial) refusals() {
	t.refuses("give --stop-hook", "take-over")
	t.refuses("the source has a leader", "take-over", "--force")
	if *usesAuth {
		t.user = "guest:secret"
		t.refuses("permission denied", "take-over", "--stop-hook", stopHook)
		t.user = "root:secret"
	}
	member := t.standby.Members[2]
	restart := func(arguments []string) {
		member.Kill()
		member.Args = arguments
		must(t.standby.Start(member))
	}
	whole := member.Args
	restart(whole[:slices.Index(whole, "--listen-takeover-urls")])
	await("the missing address", func() bool {
		said, _ := t.ctl("", "take-over", "--stop-hook", "false")
		check(!strings.Contains(said, "Fencing"), "the source was fenced:\n%s", said)
		return strings.Contains(said, "will listen at "+t.urls(t.source)[2])
	})
	restart(whole)
	t.awaitAgreement()
	t.refuses("still listens", "take-over", "--stop-hook", "true", "--timeout", "2s")
	t.goesBack()
}

// killAtSteps kills a take-over at a step, and then goes back: at once, after resuming it, or after a kill of the whole standby too.
func (t *trial) killAtSteps() {
	steps := []string{"stage Fencing", "fenced", "applied", "stage Stopping", "hook", "stopped the", "stage Drained", "no member", "stage Serving"}
	chosen := *seed % (3 * len(steps))
	if *usesAuth {
		// Resuming may wait for logins to time out.
		chosen -= chosen % 3
	}
	for number := range 3 * len(steps) {
		if !*all && number != chosen {
			continue
		}
		last, way, hook := steps[number/3], []string{"gone back", "resumed", "resumed after a kill of the standby"}[number%3], stopHook
		if last == "hook" {
			hook += "; echo hook; sleep 0.2"
		}
		said, _ := t.ctl(last, "take-over", "--stop-hook", hook)
		check(strings.Contains(said, " "+last), "the take-over did not reach %q:\n%s", last, said)
		if number%3 == 2 {
			t.standby.KillAll()
			must(t.standby.StartAll())
			await("the standby", func() bool { _, err := t.ctl("", "status"); return err == nil })
		}
		if number%3 > 0 {
			t.resumes()
		}
		_, _ = t.ctl([]string{"stage Returning", "ran --start-hook", "the source accepts"}[(number+number/3)%3], "go-back", "--start-hook", startHook)
		t.goesBack()
		fmt.Printf("killed at %q, %s\n", last, way)
	}
}

// resumes checks without a write, which would close the way back, that only the standby serves.
func (t *trial) resumes() {
	said, err := t.ctl("", "take-over", "--stop-hook", stopHook)
	// A source without a quorum lets no user log in.
	if *usesAuth && strings.Contains(said, "--force goes on") {
		said, err = t.ctl("", "take-over", "--stop-hook", stopHook, "--force")
	}
	check(err == nil, "the take-over was not resumed:\n%s", said)
	header, err := t.do(t.source, clientv3.OpGet("probe"))
	check(err == nil && header.ClusterId != t.sourceID, "the standby does not serve: %v", err)
	for _, member := range t.source.Members {
		_, err := net.Dial("tcp", strings.TrimPrefix(member.Peer, "http://"))
		check(err != nil, "%s still runs", member.Name)
	}
}

// goesBack checks that only the source serves afterwards, and that the standby follows it.
func (t *trial) goesBack() {
	t.succeeds("go-back", "--start-hook", startHook)
	t.awaitSource()
	_, err := t.do(t.standby, clientv3.OpPut("probe", ""))
	check(err != nil && strings.Contains(err.Error(), "is a standby"), "a write to the standby: %v", err)
	t.awaitAgreement()
	if *asClient {
		client := t.connect(t.source)
		defer client.Close()
		listed, err := client.MemberList(context.Background())
		check(err == nil && len(listed.Members) == len(t.source.Members), "the learner is left: %v, %v", listed, err)
	}
}

// forced loses the source. A watch must learn that its history has ended.
func (t *trial) forced() {
	client := t.connect(t.source)
	defer client.Close()
	events, _ := watch(client, "probe")
	_, err := t.do(t.source, clientv3.OpPut("probe", ""))
	must(err)
	next(events)
	t.hook(stopHook)
	said := t.succeeds("take-over", "--force", "--stop-hook", "false")
	check(strings.Contains(said, "will be missing"), "%s", said)
	header, err := t.do(t.source, clientv3.OpPut("probe", ""))
	check(err == nil && header.Revision > 1_000_000_000, "a write after the forced take-over: %v, %v", header, err)
	reply := next(events)
	check(reply.CompactRevision > 1_000_000_000, "the watch goes on: %v", reply)
}
