//go:build linux

// Command slowlink runs a member whose peers are further away, for etcd and Quorate alike.
//
// The member keeps this process's id, and listens for its peers at 127.0.0.2. A child process takes its place at 127.0.0.1, and delays
// the bytes of each direction by half of the round trip. The child ends with the member. This needs neither root nor the kernel's netem.
//
// usage: slowlink ROUND_TRIP COMMAND... --listen-peer-urls=SCHEME://127.0.0.1:PORT ...
package main

import (
	"errors"
	"io"
	"log"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

const (
	peerFlag    = "--listen-peer-urls="
	relayHost   = "127.0.0.1"
	memberHost  = "127.0.0.2"
	relayVerb   = "relay"
	chunkBytes  = 64 << 10
	chunksMax   = 256
	bindWaitMax = 5 * time.Second
)

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: slowlink ROUND_TRIP COMMAND...")
	}
	roundTrip, err := time.ParseDuration(os.Args[1])
	check(err)
	if len(os.Args) == 4 && os.Args[2] == relayVerb {
		relay(os.Args[3], roundTrip/2)
	}
	command := os.Args[2:]
	port := movePeerPort(command)
	// The write end is not closed by exec, so the relay's input ends when the member does.
	var pipe [2]int
	check(syscall.Pipe2(pipe[:], syscall.O_CLOEXEC))
	child := exec.Command("/proc/self/exe", os.Args[1], relayVerb, port)
	child.Stdin, child.Stderr = os.NewFile(uintptr(pipe[0]), "member"), os.Stderr
	check(child.Start())
	_, err = syscall.Dup(pipe[1])
	check(err)
	check(syscall.Exec(command[0], command, os.Environ()))
}

// movePeerPort changes the host at which the member listens for its peers, and returns the port.
func movePeerPort(command []string) string {
	for index, argument := range command {
		if head, port, found := strings.Cut(argument, "://"+relayHost+":"); found && strings.HasPrefix(head, peerFlag) {
			command[index] = head + "://" + memberHost + ":" + port
			return port
		}
	}
	log.Fatalf("expected %sSCHEME://%s:PORT among the arguments", peerFlag, relayHost)
	return ""
}

func relay(port string, delay time.Duration) {
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()
	listener, err := net.Listen("tcp", relayHost+":"+port)
	// After a restart, the relay of the member's last process may still have the port.
	for begun := time.Now(); errors.Is(err, syscall.EADDRINUSE) && time.Since(begun) < bindWaitMax; {
		time.Sleep(time.Millisecond)
		listener, err = net.Listen("tcp", relayHost+":"+port)
	}
	check(err)
	for {
		peer, err := listener.Accept()
		check(err)
		member, err := net.Dial("tcp", memberHost+":"+port)
		if err != nil {
			peer.Close()
			continue
		}
		go forward(peer, member, delay)
		go forward(member, peer, delay)
	}
}

type chunk struct {
	bytes []byte
	due   time.Time
}

// forward writes each chunk one delay after it was read, so that the delays of successive chunks overlap as on a wire.
func forward(from, to net.Conn, delay time.Duration) {
	chunks := make(chan chunk, chunksMax)
	go func() {
		defer close(chunks)
		buffer := make([]byte, chunkBytes)
		for {
			count, err := from.Read(buffer)
			if err != nil {
				return
			}
			chunks <- chunk{append([]byte(nil), buffer[:count]...), time.Now().Add(delay)}
		}
	}()
	defer to.Close()
	for next := range chunks {
		// Go's own timers round a short sleep up to a millisecond.
		for left := time.Until(next.due); left > 0; left = time.Until(next.due) {
			pause := syscall.NsecToTimespec(left.Nanoseconds())
			_ = syscall.Nanosleep(&pause, nil)
		}
		if _, err := to.Write(next.bytes); err != nil {
			from.Close()
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
