package bench

import (
	"bufio"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/countersign/countersign/bench/internal/meter"
)

const (
	// installed is the folder that languages/install.sh fills.
	installed = "../.cache/bench/languages"

	programPatience = 2 * time.Minute // for a program to do what the benchmark waits for
)

func python(script string) []string {
	return []string{filepath.Join(installed, "venv/bin/python"), "-B", filepath.Join("languages/python", script)}
}

func node(script string) []string {
	return []string{filepath.Join(installed, "node"), filepath.Join(installed, "node-programs", script)}
}

// A program is a running server, worker or producer.
type program struct {
	cmd    *exec.Cmd
	stdout *bufio.Scanner
	log    strings.Builder // may be read after the program has ended
}

// startProgram starts a program that is killed at the end of the benchmark, unless it was stopped.
func startProgram(b *testing.B, env []string, command ...string) *program {
	b.Helper()
	p := &program{cmd: exec.CommandContext(b.Context(), command[0], command[1:]...)}
	p.cmd.Env = append(os.Environ(), env...)
	p.cmd.Stderr = &p.log
	_, err := p.cmd.StdinPipe() // a producer waits for its end
	must(b, err)
	stdout, err := p.cmd.StdoutPipe()
	must(b, err)
	p.stdout = bufio.NewScanner(stdout)
	err = p.cmd.Start()
	if errors.Is(err, os.ErrNotExist) {
		b.Skip("run languages/install.sh first:", err)
	}
	must(b, err)
	b.Cleanup(func() {
		_ = p.cmd.Wait() // it has been killed, or has ended before
		if b.Failed() && p.log.Len() > 0 {
			b.Logf("%s has logged:\n%s", command, &p.log)
		}
	})
	return p
}

func (p *program) processorTime(b *testing.B) time.Duration {
	b.Helper()
	used, err := meter.ProcessTime(p.cmd.Process.Pid)
	must(b, err)
	return used
}

// startServer starts countersign-server with its defaults, and returns the variables with which a worker finds it.
func startServer(b *testing.B, database string) (server *program, env []string) {
	b.Helper()
	env = []string{"COUNTERSIGN_TOKEN=" + strings.Repeat(remoteToken, 2)}
	server = startProgram(b, env, filepath.Join(installed, "countersign-server"), "-create", "-listen", "127.0.0.1:0", database)
	server.stdout.Scan()
	address, isReady := strings.CutPrefix(server.stdout.Text(), "listening on ")
	if !isReady {
		b.Fatal("the server has not started")
	}
	return server, append(env, "COUNTERSIGN_URL="+address)
}

// A tally keeps the books of a worker or a producer, which prints a line with the number and the time of each job.
type tally struct {
	program *program
	ended   chan struct{} // closed at the end of the output

	mu      sync.Mutex
	times   map[int]time.Time // by the job's number
	mistake error
}

func startTally(p *program) *tally {
	t := &tally{program: p, ended: make(chan struct{}), times: map[int]time.Time{}}
	go func() {
		defer close(t.ended)
		for p.stdout.Scan() {
			t.add(p.stdout.Text())
		}
	}()
	return t
}

func (t *tally) add(line string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	first, second, _ := strings.Cut(line, " ")
	number, errOfNumber := strconv.Atoi(first)
	microseconds, errOfTime := strconv.ParseInt(second, 10, 64)
	_, isRepeated := t.times[number]
	switch {
	case errOfNumber != nil || errOfTime != nil:
		t.mistake = fmt.Errorf("the program has printed %q", line)
	case isRepeated:
		t.mistake = fmt.Errorf("job %d has run twice", number)
	default:
		t.times[number] = time.UnixMicro(microseconds)
	}
}

func (t *tally) count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.times)
}

func (t *tally) timeOf(number int) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.times[number]
}

func (t *tally) countAfter(moment time.Time) (jobs int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, at := range t.times {
		if at.After(moment) {
			jobs++
		}
	}
	return jobs
}

func (t *tally) latest() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.MaxFunc(slices.Collect(maps.Values(t.times)), time.Time.Compare)
}

// await returns when the program has reported at least that many jobs.
func (t *tally) await(b *testing.B, jobs int) {
	b.Helper()
	waitUntil(b, func() bool {
		select {
		case <-t.ended:
			b.Fatalf("the program has ended after %d of %d jobs", t.count(), jobs)
		default:
		}
		return t.count() >= jobs
	})
}

// finish stops the program, and checks that it has reported each of the numbers below jobs exactly once.
func (t *tally) finish(b *testing.B, jobs int) {
	b.Helper()
	must(b, t.program.cmd.Process.Signal(syscall.SIGTERM))
	select {
	case <-t.ended:
	case <-time.After(programPatience):
		b.Fatal("the program has not stopped")
	}
	must(b, t.mistake)
	for number := range jobs {
		if t.timeOf(number).IsZero() {
			b.Fatalf("job %d is missing", number)
		}
	}
}

func waitUntil(b *testing.B, isDone func() bool) {
	b.Helper()
	deadline := time.Now().Add(programPatience)
	for !isDone() {
		if time.Now().After(deadline) {
			b.Fatalf("the jobs are not done after %v", programPatience)
		}
		time.Sleep(5 * time.Millisecond)
	}
}
