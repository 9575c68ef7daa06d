package command

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/operating/processtext"
	"github.com/countersign/countersign/ops"
)

// How much status shows in its text. Its JSON has everything.
const (
	mostRunningRows = 20
	mostSilentRows  = 5
	mostDutiesInRow = 4
	mostNamesInDuty = 8
	mostUnhandled   = 10
)

// A processLine is a line in the JSON of status. Its kind tells it from a backlog.
type processLine struct {
	Kind string `json:"kind"`
	ops.Process
	noBacklog
}

// An unlistedLine is such a line for a name of [ops.ProcessList].Unlisted.
type unlistedLine struct {
	Kind string `json:"kind"`
	Name string `json:"name"`
	noBacklog
}

func (c *call) printProcessesJSON(list ops.ProcessList) error {
	for _, p := range list.Processes {
		if err := c.printJSON(processLine{Kind: "process", Process: p}); err != nil {
			return err
		}
	}
	for _, name := range list.Unlisted {
		if err := c.printJSON(unlistedLine{Kind: "unlisted_worker", Name: name}); err != nil {
			return err
		}
	}
	return nil
}

// printProcesses prints who works on the store, and what waits for none of them.
func (c *call) printProcesses(list ops.ProcessList, all []ops.Backlog) error {
	if err := c.printProcessTable(list); err != nil {
		return err
	}
	for _, note := range processtext.Notes(list) {
		fmt.Fprintf(c.out, "\n%s\n", clean(note))
	}
	var unhandled []string
	for _, b := range all {
		if b.NoListedProcess {
			kind, name := namesOf(b)
			unhandled = append(unhandled, kind+" "+clean(name))
		}
	}
	if len(unhandled) > 0 {
		fmt.Fprintln(c.out, "\nno listed process handles these (calls of RunDue or CatchUp are not listed):")
		fmt.Fprintf(c.out, "  %s\n", processtext.Join(unhandled, mostUnhandled, "\n  "))
	}
	return nil
}

func (c *call) printProcessTable(list ops.ProcessList) error {
	all := list.Processes
	if len(all) == 0 {
		return nil
	}
	running := slices.IndexFunc(all, func(p ops.Process) bool { return p.Silent })
	if running < 0 {
		running = len(all)
	}
	silent := all[running:]
	shown := slices.Concat(all[:min(running, mostRunningRows)], silent[:min(len(silent), mostSilentRows)])
	fmt.Fprintln(c.out)
	t := c.table("PROCESS", "HOST", "VERSION", "LIBRARY", "SEEN", "HANDLES")
	for _, p := range shown {
		t.row(processCell(p), hostCell(p), cmp.Or(p.Version, processtext.Unknown), cmp.Or(p.Library, processtext.Unknown), seenCell(p, list.Now), dutiesCell(p))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if len(shown) < len(all) {
		fmt.Fprintf(c.out, "%d are running and %d silent: -json prints all\n", running, len(silent))
	}
	return nil
}

func processCell(p ops.Process) string {
	switch {
	case p.Program != "":
		return fmt.Sprintf("%s (remote worker: %s)", p.Program, p.Name)
	case p.Remote:
		return p.Name + " (remote worker)"
	}
	return p.Name
}

func hostCell(p ops.Process) string {
	host := cmp.Or(p.Host, processtext.Unknown)
	if p.PID == 0 {
		return host
	}
	return fmt.Sprintf("%s, pid %d", host, p.PID)
}

func seenCell(p ops.Process, now time.Time) string {
	age := shortDuration(max(now.Sub(p.SeenAt), 0))
	if p.Silent {
		return "not for " + age
	}
	return age + " ago"
}

func dutiesCell(p ops.Process) string {
	duties := make([]string, len(p.Duties))
	for i, d := range p.Duties {
		duties[i] = processtext.Duty(d, mostNamesInDuty)
	}
	return processtext.Join(duties, mostDutiesInRow, "; ")
}
