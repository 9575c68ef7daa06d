// Package meter reads what a load has cost: the processor time of this process and of a database server, and the counters of Postgres.
// A server's time comes from /proc, so it needs Linux, and a server outside a container.
package meter

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// OwnTime returns the processor time of this process.
func OwnTime() time.Duration { return readClock(unix.CLOCK_PROCESS_CPUTIME_ID) }

// ThreadTime returns the processor time of the thread, to which the caller must be locked.
func ThreadTime() time.Duration { return readClock(unix.CLOCK_THREAD_CPUTIME_ID) }

func readClock(id int32) time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(id, &now) // it fails only for an unknown clock
	return time.Duration(now.Nano())
}

// tick is the unit of the times in /proc.
const tick = 10 * time.Millisecond

// A process is what /proc/PID/stat says.
type process struct {
	program string
	parent  int
	own     time.Duration
	reaped  time.Duration // of the children that have ended
}

func readProcess(pid int) (process, error) {
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return process{}, err
	}
	// The numbers are those of proc(5), which counts from 1. The second field is the program, and can have spaces.
	const firstAfterProgram, ppid, utime, stime, cutime, cstime = 3, 4, 14, 15, 16, 17
	begin := bytes.IndexByte(data, '(')
	end := bytes.LastIndexByte(data, ')')
	fields := strings.Fields(string(data[end+1:]))
	if begin < 0 || len(fields) <= cstime-firstAfterProgram {
		return process{}, fmt.Errorf("process %d has the status %q", pid, data)
	}
	field := func(number int) int {
		value, _ := strconv.Atoi(fields[number-firstAfterProgram])
		return value
	}
	return process{
		program: string(data[begin+1 : end]),
		parent:  field(ppid),
		own:     time.Duration(field(utime)+field(stime)) * tick,
		reaped:  time.Duration(field(cutime)+field(cstime)) * tick,
	}, nil
}

// ProcessTime returns the processor time of a living process, without that of its children.
func ProcessTime(pid int) (time.Duration, error) {
	p, err := readProcess(pid)
	return p.own, err
}

// ServerTime returns the processor time of a process and of its children, living or ended. It fails unless the process runs the
// program, because a server in a container or on another machine reports an id that means something else here.
func ServerTime(program string, pid int) (time.Duration, error) {
	for {
		before, err := readProcess(pid)
		if err != nil {
			return 0, err
		}
		if before.program != program {
			return 0, fmt.Errorf("process %d of this machine is %s, and not %s", pid, before.program, program)
		}
		living, err := timeOfChildren(pid)
		if err != nil {
			return 0, err
		}
		after, err := readProcess(pid)
		if err != nil {
			return 0, err
		}
		if after.reaped == before.reaped { // otherwise a child has ended meanwhile, and may count twice
			return after.own + after.reaped + living, nil
		}
	}
}

func timeOfChildren(pid int) (time.Duration, error) {
	list, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", pid))
	if err != nil {
		return 0, err
	}
	var sum time.Duration
	for text := range strings.FieldsSeq(string(list)) {
		id, _ := strconv.Atoi(text)
		child, _ := readProcess(id) // one that has ended is in its parent's time
		sum += child.own + child.reaped
	}
	return sum, nil
}
