// Command go measures one Go library for bench's program "libraries", which describes the method.
//
// usage: go run . hashicorp|dragonboat[-tan|-WORKERS] DIRECTORY WRITERS SECONDS memory|disk GROUPS
package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	members      = 3
	commandBytes = 256
	warmUp       = time.Second
	timeout      = 120 * time.Second
)

// propose returns once the leader has applied the command.
type propose func(command []byte) error

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(arguments []string) error {
	if len(arguments) != 6 || !slices.Contains([]string{"memory", "disk"}, arguments[4]) {
		return errors.New("usage: hashicorp|dragonboat[-tan|-WORKERS] DIRECTORY WRITERS SECONDS memory|disk GROUPS")
	}
	writers, writersErr := strconv.Atoi(arguments[2])
	seconds, secondsErr := strconv.Atoi(arguments[3])
	groups, groupsErr := strconv.Atoi(arguments[5])
	if err := errors.Join(writersErr, secondsErr, groupsErr); err != nil {
		return err
	}
	onDisk := arguments[4] == "disk"
	leaders := make([]propose, 1)
	var err error
	switch library, setup, _ := strings.Cut(arguments[0], "-"); {
	case library == "hashicorp" && groups == 1:
		leaders[0], err = startHashicorp(arguments[1], onDisk)
	case setup == "tan" && groups > 1:
		err = errors.New("tan preallocates a log for each replica, which may fill the disk: use dragonboat-1")
	case library == "dragonboat" && groups > 0:
		leaders, err = startDragonboat(arguments[1], setup, groups, onDisk)
	default:
		err = fmt.Errorf("cannot run %d groups with %q", groups, arguments[0])
	}
	if err != nil {
		return err
	}
	if _, err := write(leaders, writers, warmUp); err != nil {
		return err
	}
	began, cpuBefore := time.Now(), cpuTime()
	latencies, err := write(leaders, writers, time.Duration(seconds)*time.Second)
	if err != nil {
		return err
	}
	elapsed, cpu, count := time.Since(began), cpuTime()-cpuBefore, len(latencies)
	if count == 0 {
		return errors.New("no command was committed")
	}
	slices.Sort(latencies)
	fmt.Println(float64(count)/elapsed.Seconds(), cpu.Seconds()*1e6/float64(count),
		latencies[count/2].Seconds()*1e3, latencies[count*99/100].Seconds()*1e3)
	return nil
}

// write lets each writer propose one command after another, each to a random group, and returns all latencies.
func write(leaders []propose, writers int, duration time.Duration) ([]time.Duration, error) {
	end := time.Now().Add(duration)
	latencies, failures := make([][]time.Duration, writers), make([]error, writers)
	var running sync.WaitGroup
	for writer := range writers {
		running.Go(func() {
			random := uint64(writer)
			for began := time.Now(); began.Before(end) && failures[writer] == nil; began = time.Now() {
				random = random*6364136223846793005 + 1442695040888963407
				failures[writer] = leaders[(random>>33)%uint64(len(leaders))](make([]byte, commandBytes))
				latencies[writer] = append(latencies[writer], time.Since(began))
			}
		})
	}
	running.Wait()
	return slices.Concat(latencies...), errors.Join(failures...)
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	// It fails only for a bad argument.
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// freeAddresses returns one unused loopback address for each member.
func freeAddresses() ([]string, error) {
	var addresses []string
	for range members {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses, nil
}

// awaitLeader asks until a leader has committed a command.
func awaitLeader(find func() propose) (propose, error) {
	for end := time.Now().Add(timeout); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		if leader := find(); leader != nil && leader([]byte{0}) == nil {
			return leader, nil
		}
	}
	return nil, errors.New("no leader was elected")
}
