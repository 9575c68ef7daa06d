package recipe

import (
	"context"
	"strings"
	"time"

	"github.com/countersign/countersign/ops/command"
	"github.com/stretchr/testify/require"
)

// followRunbook does what "After a restore" in docs/run/restore.md says, in its order and with its commands.
func (s restore) followRunbook(r *run, resent []Step) {
	beforePause := r.database.Now().Add(-time.Minute)
	r.pauseKinds()

	r.isAfterRestore = true
	r.lacksPublisher = !r.KeepsPublisher
	r.mayPutAside = len(r.CancelledKinds) > 0
	r.start(r.Deploy)
	for _, step := range resent {
		if s.worksFirst {
			r.settle()
		}
		r.deliver(step)
	}

	r.cancelTicksOfEndedSchedules()
	r.resumeKinds(beforePause)
	r.lacksPublisher = false
	r.mayPutAside = false
	r.restart()
	r.settle()
	for _, d := range r.putAside {
		r.send(d.message, d.sentAt, 0)
		r.settle()
	}

	r.isAfterRestore = false
	r.restart()
}

func (r *run) restart() {
	r.stopAll()
	r.start(r.Deploy)
}

// pauseKinds leaves out a kind that the backup does not have, because the command fails for it.
func (r *run) pauseKinds() {
	for _, kind := range r.CancelledKinds {
		if _, exitCode := r.tryCommand("pause", "-operator", "ann", "-reason", "restore", "-all", kind); exitCode == 0 {
			r.pausedKinds = append(r.pausedKinds, kind)
		}
	}
}

func (r *run) resumeKinds(since time.Time) {
	for _, kind := range r.pausedKinds {
		r.command("resume", "-operator", "ann", "-reason", "restored", "-all", "-since", since.Format(time.RFC3339), kind)
	}
	r.pausedKinds = nil
}

// cancelTicksOfEndedSchedules reads the list of waiting jobs as an operator does. A line begins with the job's subject,
// and the title of a tick's job has the schedule and the time.
func (r *run) cancelTicksOfEndedSchedules() {
	for _, kind := range r.pausedKinds {
		for line := range strings.Lines(r.command("list", "-state", "waiting", "-limit", "0", kind)) {
			if r.isTickAfterEnd(line) {
				r.command("cancel", "-operator", "ann", "-reason", "the schedule was ended", strings.Fields(line)[0])
			}
		}
	}
}

func (r *run) isTickAfterEnd(line string) bool {
	for id, end := range r.EndedSchedules {
		if _, rest, isTick := strings.Cut(line, " schedule/"+id+"/"); isTick {
			tick, err := time.Parse(time.RFC3339, strings.Fields(rest)[0])
			require.NoError(r.t, err, line)
			return tick.After(Start.Add(end))
		}
	}
	return false
}

// command runs a command of the CLI that must succeed, and returns its output.
func (r *run) command(name string, args ...string) string {
	output, exitCode := r.tryCommand(name, args...)
	require.Zero(r.t, exitCode, "%s: %s %v: %s", r.name, name, args, output)
	return output
}

func (r *run) tryCommand(name string, args ...string) (output string, exitCode int) {
	open := func(context.Context, command.Request) (command.Backend, error) {
		return r.database.open().Native.(command.Backend), nil
	}
	program := command.Program{Name: "countersign", Open: open}
	var out strings.Builder
	exitCode = command.Run(r.t.Context(), program, append([]string{name, "shop.db"}, args...), nil, &out, &out)
	return out.String(), exitCode
}
