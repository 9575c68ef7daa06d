package command

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errorgroup"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/operating/processtext"
	"github.com/countersign/countersign/internal/operating/storage"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/ops"
)

// defaultMaxAge is that of the console.
const defaultMaxAge = age(10 * time.Minute)

func printStatus(ctx context.Context, c *call) (found bool, err error) {
	found, err = printWork(ctx, c)
	if err != nil {
		return false, err
	}
	if err := c.printLimitsInStatus(ctx); err != nil {
		return false, err
	}
	return found, c.printStorage(ctx)
}

// printWork prints what waits and who works on it. found says that something needs an operator.
func printWork(ctx context.Context, c *call) (found bool, err error) {
	now, err := inspect.ReadTime(ctx, c.db)
	if err != nil {
		return false, err
	}
	all, err := ops.Status(ctx, c.db)
	if err != nil {
		return false, err
	}
	processes, err := ops.ReadProcesses(ctx, c.db)
	if err != nil {
		return false, err
	}
	maxAge := time.Duration(cmp.Or(c.maxAge, defaultMaxAge))
	needy := 0
	var late []ops.Backlog
	for _, b := range all {
		needy += b.Stuck + b.Warned + b.BlockedKeys
		if since := alertSince(b); !since.IsZero() && now.Sub(since) > maxAge {
			late = append(late, b)
		}
	}
	found = needy > 0 || len(late) > 0 && c.maxAge != 0
	if c.json {
		for _, b := range all {
			if err := c.printJSON(b); err != nil {
				return false, err
			}
		}
		return found, c.printProcessesJSON(processes)
	}
	caughtUp, err := c.readCaughtUp(ctx, all)
	if err != nil {
		return false, err
	}
	if err := c.printBacklogs(all, caughtUp, now); err != nil {
		return false, err
	}
	if len(all) == 0 {
		return false, c.printProcesses(processes, all)
	}
	c.printTotals(all)
	c.printRefusals(all)
	c.printReasons(all)
	c.printWaits(all)
	if err := c.printFlowProblems(ctx, all); err != nil {
		return false, err
	}
	if err := c.printProcesses(processes, all); err != nil {
		return false, err
	}
	if len(late) > 0 {
		fmt.Fprintf(c.out, "\nlate, for more than %s:\n", shortDuration(maxAge))
	}
	for _, b := range late {
		kind, name := namesOf(b)
		fmt.Fprintf(c.out, "  %s %s\n", kind, clean(name))
	}
	if needy > 0 || slices.ContainsFunc(all, hasOtherListed) {
		if err := c.printNeedy(ctx); err != nil {
			return false, err
		}
	}
	return found, nil
}

// printBacklogs prints a table of the waiting work, and one of the read models.
func (c *call) printBacklogs(all, caughtUp []ops.Backlog, now time.Time) error {
	var models, others []ops.Backlog
	for _, b := range slices.Concat(all, caughtUp) {
		if isReadModel(b) {
			models = append(models, b)
		} else {
			others = append(others, b)
		}
	}
	switch {
	case len(all) == 0:
		fmt.Fprintln(c.out, "nothing waits")
	case len(others) == 0:
		return c.printReadModels(models, now)
	default:
		t := c.table("KIND", "NAME", "WAITING", "SINCE", "RUNNING", "STUCK", "NOTE")
		for _, b := range others {
			kind, name := namesOf(b)
			t.row(kind, name, waitingCell(b), ageAt(now, b.Since), backlog.Number(b.Running, b.AtLeast), backlog.Number(b.Stuck, b.AtLeast), noteCell(b, now))
		}
		if err := t.Flush(); err != nil {
			return err
		}
	}
	if len(models) == 0 {
		return nil
	}
	fmt.Fprintln(c.out)
	return c.printReadModels(models, now)
}

// alertSince is [backlog.Place.AlertSince] for a backlog.
func alertSince(b ops.Backlog) time.Time {
	p := backlog.Place{Since: b.Since, FailingSince: b.FailingSince, Limit: b.Limit, UnlimitedSince: b.UnlimitedSince, SharedLimitSince: b.SharedLimitSince}
	return p.AlertSince()
}

// printTotals prints the numbers that the console has above its chart.
func (c *call) printTotals(all []ops.Backlog) {
	var t backlog.Totals
	for _, b := range all {
		t.Add(backlog.Place{Waiting: b.Backlog, Running: b.Running, Failing: b.Failing, Stuck: b.Stuck, AtLeast: b.AtLeast})
	}
	number := func(n int) string { return backlog.Number(n, t.AtLeast) }
	fmt.Fprintf(c.out, "\nin all: backlog %s, running %s, failing %s, stuck %s\n", number(t.Backlog), number(t.Running), number(t.Failing), number(t.Stuck))
}

// hasOtherListed reports whether list can have records of a backlog that are not stuck.
func hasOtherListed(b ops.Backlog) bool {
	return b.Unread > 0 || b.Kind == countersign.DeliverySubject || (b.Kind == countersign.PartitionSubject && b.Failing > 0)
}

// printNeedy says how many records list prints. That is more than what is stuck: it also has messages that can be reopened, for example.
func (c *call) printNeedy(ctx context.Context) error {
	counts, err := ops.Count(ctx, c.db, ops.Filter{})
	if err != nil {
		return err
	}
	needy := counts[0]
	if needy.Count == 0 {
		return nil
	}
	verb := "need"
	if needy.Count == 1 && !needy.AtLeast {
		verb = "needs"
	}
	fmt.Fprintf(c.out, "\n%s %s attention:\n  %s\n", number(needy.Count, needy.AtLeast), verb, c.line("list"))
	return nil
}

// noteBytes is how much status shows of a note, and of an error. A longer one loses its middle.
const noteBytes = 240

// waitingCell returns how much waits. For the outbox that is its messages, and [noteCell] has the keys.
func waitingCell(b ops.Backlog) string {
	return backlog.Number(max(b.Waiting, b.Backlog), b.AtLeast)
}

// noteCell returns the note and the error. Each is shortened by itself, so that a long subject in the note can't push the error out.
func noteCell(b ops.Backlog, now time.Time) string {
	var clauses []string
	if b.Messages > b.Waiting && b.Waiting > 0 {
		clauses = append(clauses, "in "+backlog.Counted(b.Waiting, "key", "keys"))
	}
	if b.RetryAt.After(now) {
		clauses = append(clauses, "next attempt in "+shortDuration(max(b.RetryAt.Sub(now), time.Second)))
	}
	if b.Error != "" {
		note := strings.TrimSuffix(b.Note, ": "+b.Error)
		message, _ := errorgroup.SplitStack(b.Error)
		clauses = append(clauses, repeat.ErrorText(note, noteBytes)+": "+repeat.ErrorText(message, noteBytes))
	} else if b.Note != "" {
		clauses = append(clauses, repeat.ErrorText(b.Note, noteBytes))
	}
	return strings.Join(clauses, "; ")
}

// printRefusals prints which consumers have lately refused messages, or given them up.
func (c *call) printRefusals(all []ops.Backlog) {
	for _, b := range all {
		if b.Refusals == "" {
			continue
		}
		fmt.Fprintln(c.out)
		for line := range strings.SplitSeq(b.Refusals, "\n") {
			fmt.Fprintln(c.out, clean(line))
		}
		fmt.Fprintf(c.out, "to see the new ones:\n  %s\n", c.line("list", "-state", "refused", "-since", "1h", "calls"))
	}
}

// printReasons prints the waiting jobs by reason, under the names that list takes for -state. If all are due or held, the table has said
// it already.
func (c *call) printReasons(all []ops.Backlog) {
	hasOtherReason := func(b ops.Backlog) bool { return b.Waits != ops.WaitCounts{Due: b.Waits.Due, Held: b.Waits.Held} }
	if !slices.ContainsFunc(all, hasOtherReason) {
		return
	}
	fmt.Fprintln(c.out, "\nwaiting jobs, by state:")
	for _, b := range all {
		if b.Waits != (ops.WaitCounts{}) {
			_, name := namesOf(b)
			fmt.Fprintf(c.out, "  %s: %s\n", clean(name), describeReasons(b))
		}
	}
}

func describeReasons(b ops.Backlog) string {
	byWait := backlog.ByWait(b.Waits)
	var parts []string
	for _, wait := range jobwait.All() {
		if byWait[wait] > 0 {
			parts = append(parts, backlog.Number(byWait[wait], b.AtLeast)+" "+string(wait))
		}
	}
	if b.Abandoned > 0 {
		parts = append(parts, backlog.Number(b.Abandoned, b.AtLeast)+" abandoned")
	}
	return strings.Join(parts, ", ")
}

const (
	progressBarWidth = 10

	// maxCaughtUpRows limits the read models that have caught up, because each tenant can have its own observers.
	maxCaughtUpRows = 20
)

func isReadModel(b ops.Backlog) bool { return b.Projection != "" || b.Observer != "" }

// readModelNames is [namesOf] for a read model. An observer's name is unique only together with its sequence.
func readModelNames(b ops.Backlog) (kind, name string) {
	if b.Projection != "" {
		return ops.ProjectionPlace, b.Projection
	}
	return ops.ObserverPlace, b.Name
}

func (c *call) printReadModels(models []ops.Backlog, now time.Time) error {
	t := c.table("READ MODEL", "NAME", "LAG", "PROGRESS", "SINCE", "STUCK", "NOTE")
	caughtUp := 0
	hasEstimate := false
	for _, b := range models {
		kind, name := readModelNames(b)
		p := backlog.Place{Kind: kind, Waiting: b.Waiting, Stuck: b.Stuck, Failing: b.Failing, Since: b.Since, AtLeast: b.AtLeast, Progress: b.Progress}
		progress := ""
		switch {
		case b.CatchingUp:
			progress = progressBar(b.Progress) + " " + p.DescribeProgress()
		case p.HasCaughtUp():
			progress = "caught up"
			caughtUp++
			if caughtUp > maxCaughtUpRows {
				continue
			}
		}
		hasEstimate = hasEstimate || (b.Projection != "" && b.Waiting > 0)
		t.row(kind, name, p.MarkEstimate(waitingCell(b)), progress, ageAt(now, b.Since), backlog.Number(b.Stuck, b.AtLeast), noteCell(b, now))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if caughtUp > maxCaughtUpRows {
		fmt.Fprintf(c.out, "and %s caught up\n", backlog.Counted(caughtUp-maxCaughtUpRows, "more that has", "more that have"))
	}
	if hasEstimate {
		fmt.Fprintln(c.out, "~ is an estimate: a projection's lag can count an owner several times")
	}
	return nil
}

func progressBar(percent int) string {
	filled := percent * progressBarWidth / 100
	return "[" + strings.Repeat("#", filled) + strings.Repeat("-", progressBarWidth-filled) + "]"
}

// readCaughtUp returns the read models that the status leaves out, because nothing waits for them.
func (c *call) readCaughtUp(ctx context.Context, status []ops.Backlog) (caughtUp []ops.Backlog, _ error) {
	report, err := backlog.Read(ctx, c.db, backlog.Options{IsRough: true})
	if err != nil {
		return nil, err
	}
	for _, p := range report.Places {
		b := ops.Backlog{Observer: p.Name, Name: p.ReadModelName()}
		if p.Kind == backlog.Projection {
			b.Projection, b.Observer = p.Name, ""
		}
		isListed := slices.ContainsFunc(status, func(listed ops.Backlog) bool { return listed.Name == b.Name })
		if p.HasCaughtUp() && !isListed {
			caughtUp = append(caughtUp, b)
		}
	}
	return caughtUp, nil
}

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

// noBacklog gives a line in the JSON of status the numbers that every backlog has. Scripts that know only backlogs read it as an idle one.
type noBacklog struct {
	Waiting int `json:"waiting"`
	Running int `json:"running"`
	Stuck   int `json:"stuck"`
}

// A storageLine is a line in the JSON of status. Its kind tells it from a backlog.
type storageLine struct {
	Kind string `json:"kind"`
	ops.RecordKind
	noBacklog
}

// A snapshotLine has the holder in a field of its own, because the "since" of a line is the age of waiting work.
type snapshotLine struct {
	Kind     string           `json:"kind"`
	Name     string           `json:"name"`
	Snapshot *ops.OldSnapshot `json:"snapshot"`
	noBacklog
}

// printStorage prints what the store holds. If it can't find that out, the rest of the status still counts.
func (c *call) printStorage(ctx context.Context) error {
	report, err := storage.Read(ctx, c.db, storage.Options{})
	switch failure := cmp.Or(err, report.SizesErr); {
	case failure != nil && ctx.Err() != nil:
		return failure
	case err != nil:
		c.note("the storage could not be read: " + err.Error())
		return nil
	case report.SizesErr != nil:
		c.note("the sizes could not be read: " + report.SizesErr.Error())
	}
	if c.json {
		return c.printStorageJSON(report)
	}
	if err := c.printStorageTable(report); err != nil {
		return err
	}
	for _, concern := range report.Concerns(shortDuration) {
		fmt.Fprintf(c.out, "\nwarning: %s\n  %s\n  %s\n", concern.Problem, clean(concern.Detail), concern.Remedy)
	}
	return nil
}

func (c *call) printStorageJSON(report storage.Report) error {
	for _, k := range report.Used() {
		if err := c.printJSON(storageLine{Kind: "storage", RecordKind: ops.RecordKind(k)}); err != nil {
			return err
		}
	}
	if s := report.OldSnapshot; s != nil {
		return c.printJSON(snapshotLine{Kind: "old_snapshot", Name: s.Holder, Snapshot: (*ops.OldSnapshot)(s)})
	}
	return nil
}

func (c *call) printStorageTable(report storage.Report) error {
	used := report.Used()
	if len(used) == 0 {
		return nil
	}
	fmt.Fprintln(c.out)
	t := c.table("STORAGE", "ROWS", "SIZE", "RETENTION", "PRUNING")
	for _, k := range used {
		t.row(k.Label(), k.RowsText(strconv.Itoa), k.BytesText(), k.RetentionText(), k.PruningText(report.Now, shortDuration))
	}
	total := report.Total()
	t.row("total", total.RowsText(strconv.Itoa), total.BytesText(), "", "")
	if err := t.Flush(); err != nil {
		return err
	}
	if report.HasNoPass() {
		fmt.Fprintln(c.out, storage.NoPassNote)
	}
	return nil
}
