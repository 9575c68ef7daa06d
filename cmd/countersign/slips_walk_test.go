package main

import (
	"context"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/nokeys"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/command"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// workingLines change something in the databases of a [walk], which the example in a command's help may not do. The
// value of a flag is written with "=". KIND#ID is the subject of a job, and TOKEN is what -seen needs.
var workingLines = map[string][]string{
	"retry":            {"send-invoice#order-1 send-invoice#order-2", "-all send-invoice"},
	"run":              {"-all ask-for-review"},
	"skip":             {"effect/order-6/confirm", "-all -name=mail"},
	"cancel":           {"send-invoice#order-1 send-invoice#order-2", "-all -state=waiting -tenant=north export", "-all -trigger=send-invoice"},
	"undo":             {"-all flow:invoice"},
	"outcome":          {"-step=charge -result=1 flow:invoice#may", "-all -step=charge -error=declined flow:invoice"},
	"signal":           {"-name=item -value=1 flow:invoice#may"},
	"dismiss":          {"flow:bill#bill-1 flow:bill#bill-2"},
	"replay":           {"delivery/orders:1 delivery/orders:2", "-all -name=orders -seen=TOKEN"},
	"withdraw":         {"delivery/returns:1"},
	"resolve":          {"-all -absent -seen=TOKEN"},
	"pause":            {"trigger/default/default/send-invoice trigger/default/default/ask-for-review", "-all -tenant=north"},
	"resume":           {"mail"},
	"limits":           {"-concurrency=3 -tenant=north export", "-concurrency=3 -key=slow endpoint"},
	"close":            {"owner/sale-0 owner/sale-1"},
	"drop-observer":    {"-tenant=globex balances"},
	"erase":            {"-data-subject=ann", "-id=order-5", "message/place-order/order-1 message/place-order/order-2"},
	"erase-tenant":     {"-event-store=default -seen=TOKEN north"},
	"prune":            {"-answers=1h -jobs=30d"},
	"repair-retention": {""},
	"migrate":          {"new.db"},
	"import":           {"new.db shop.jsonl"},
}

// sampleValues are tried in turn for a flag that a line lacks.
var sampleValues = []string{"1", "1h", "waiting", "send-invoice", "5/s"}

// Each flag and argument of each command that changes something is in turn empty, without its value, or mistyped. The
// commands and their flags come from the help, so new ones join by themselves.
func TestNoSlipChangesMoreThanWasMeant(t *testing.T) {
	tier.Slow(t)
	w := newWalk(t)
	for _, name := range commandNames(t) {
		if name == "console" { // it changes nothing by itself, and runs until it is stopped
			continue
		}
		t.Run(name, func(t *testing.T) {
			w.T = t
			help := helpText(t, name)
			flags := flagsOf(help)
			lines := []typedLine{exampleOf(name, help, flags)}
			if !w.run(lines[0].without("-dry-run").words()).mayWrite {
				assert.Empty(t, workingLines[name], "the command only reads")
				return
			}
			for _, text := range workingLines[name] {
				lines = append(lines, w.parseLine(name, text, flags))
			}
			isWalked := false
			for i, line := range lines {
				result := w.run(line.words())
				if !result.hasChanged() {
					assert.Zero(t, i, "%q changes nothing: %s", line.words(), result.output)
					continue
				}
				isWalked = true
				w.walkArguments(line, result)
				for _, flag := range slices.Sorted(maps.Keys(flags)) {
					w.walkFlag(line, flag, flags)
				}
			}
			assert.True(t, isWalked, "the example changes nothing, so add a line to workingLines")
		})
	}
}

// A typedLine is a command as it was meant.
type typedLine struct {
	command string
	flags   [][]string // each has its name, and its value if it takes one
	args    []string
}

func (l typedLine) without(flag string) typedLine {
	l.flags = slices.DeleteFunc(slices.Clone(l.flags), func(f []string) bool { return f[0] == flag })
	return l
}

// words returns the line with further words between its flags and its arguments.
func (l typedLine) words(further ...string) []string {
	return slices.Concat([]string{l.command}, slices.Concat(l.flags...), further, l.args)
}

var (
	anyFlagInHelp  = regexp.MustCompile(`(?m)^  (-\S+)( \S+)?$`)
	exampleInHelp  = regexp.MustCompile(`For example:\n\n  countersign \S+(.*)`)
	wordInExample  = regexp.MustCompile(`"[^"]*"|'[^']*'|\S+`)
	tokenInPreview = regexp.MustCompile(`-seen (\w+)`)
)

// flagsOf says for each flag in a help whether it takes a value.
func flagsOf(help string) map[string]bool {
	flags := map[string]bool{}
	for _, match := range anyFlagInHelp.FindAllStringSubmatch(help, -1) {
		flags[match[1]] = match[2] != ""
	}
	return flags
}

func exampleOf(name, help string, flags map[string]bool) typedLine {
	line := typedLine{command: name}
	words := wordInExample.FindAllString(exampleInHelp.FindStringSubmatch(help)[1], -1)
	for i := 0; i < len(words); i++ {
		switch takesValue, isFlag := flags[words[i]]; {
		case takesValue:
			line.flags = append(line.flags, []string{words[i], strings.Trim(words[i+1], `"'`)})
			i++
		case isFlag:
			line.flags = append(line.flags, []string{words[i]})
		default:
			line.args = append(line.args, words[i])
		}
	}
	return line
}

// parseLine reads one of [workingLines], and adds the reason.
func (w *walk) parseLine(name, text string, flags map[string]bool) typedLine {
	line := typedLine{command: name}
	if flags["-reason"] {
		text = "-reason=repaired " + text
	}
	for _, word := range strings.Fields(text) {
		kind, id, isJob := strings.Cut(word, "#")
		if flow, isFlow := strings.CutPrefix(kind, "flow:"); isFlow {
			kind = jobstep.FlowTrigger(flow)
		}
		switch {
		case isJob:
			line.args = append(line.args, "job/"+occurrence.ID(countersign.DefaultScope(), kind, id))
		case strings.HasPrefix(word, "-"):
			line.flags = append(line.flags, strings.Split(word, "="))
		default:
			line.args = append(line.args, word)
		}
	}
	if strings.Contains(text, "-seen=TOKEN") {
		line = line.without("-seen")
		preview := w.run(line.words("-dry-run")).output
		require.Regexp(w, tokenInPreview, preview)
		line.flags = append(line.flags, []string{"-seen", tokenInPreview.FindStringSubmatch(preview)[1]})
	}
	return line
}

// walkArguments tries the slips of each argument, and a stray word after the last.
func (w *walk) walkArguments(line typedLine, meant effect) {
	for i, arg := range line.args {
		slips := []string{"", " ", "$(NAME)", "\u2013" + arg}
		if kind, _, isSubject := strings.Cut(arg, "/"); isSubject {
			slips = append(slips, kind+"/", "x"+arg, "schedule/a/b/c")
		}
		for _, slip := range slips {
			slipped := line
			slipped.args = slices.Clone(line.args)
			slipped.args[i] = slip
			w.check(slipped.words(), meant)
		}
	}
	for _, stray := range []string{"", "true"} {
		w.check(append(line.words(), stray), meant)
	}
}

// walkFlag tries the slips of one flag, which it adds to the line if necessary.
func (w *walk) walkFlag(line typedLine, flag string, flags map[string]bool) {
	rest := line.without(flag)
	value, meant := w.chooseValue(line, flag, flags[flag])
	for _, name := range []string{"\u2013" + flag[1:], "\u2014" + flag[1:], flag[1:], flag + "x"} {
		slip := append([]string{name}, value...)
		w.check(rest.words(slip...), meant)
		w.check(append(rest.words(), slip...), meant)
	}
	if !flags[flag] {
		w.check(rest.words(flag+"="), meant)
		w.check(append(rest.words(), flag, "true"), meant)
		return
	}
	if meant.code == exitError {
		// The flag does not fit the line. Its empty value can still mean that the flag is left out.
		meant = w.run(line.words())
	}
	for _, slip := range [][]string{{flag, ""}, {flag + "="}, {flag, value[0] + "x"}, {flag, value[0], flag, ""}, {flag}} {
		w.check(rest.words(slip...), meant)
	}
	w.check(append(rest.words(), flag), meant)
	for _, next := range []string{"-dry-run", "--dry-run", "\u2013dry-run", "-h"} {
		w.check(rest.words(flag, next), effect{})
	}
	for _, next := range rest.flags {
		w.check(rest.without(next[0]).words(append([]string{flag}, next...)...), meant)
	}
}

// chooseValue returns the value of a flag, which is none for a switch, and what the line does with that flag.
func (w *walk) chooseValue(line typedLine, flag string, takesValue bool) (value []string, meant effect) {
	if at := slices.IndexFunc(line.flags, func(f []string) bool { return f[0] == flag }); at >= 0 {
		return line.flags[at][1:], w.run(line.words())
	}
	if !takesValue {
		return nil, w.run(line.words(flag))
	}
	for _, sample := range sampleValues {
		value = []string{sample}
		if meant = w.run(line.words(flag, sample)); meant.code != exitError {
			break
		}
	}
	return value, meant
}

// check runs a line with a slip.
func (w *walk) check(words []string, meant effect) {
	w.Helper()
	got := w.run(words)
	if got.code == exitError {
		assert.False(w, got.hasChanged(), "%q has failed after a change: %s", words, got.output)
		return
	}
	others := slices.DeleteFunc(slices.Clone(got.changedRows), func(row string) bool { return slices.Contains(meant.changedRows, row) })
	assert.True(w, len(others) == 0 && got.writtenRows <= meant.writtenRows, "%q changes more than was meant: %s", words, got.output)
}

// A walk runs each command on the same records. Its databases are in memory, so that thousands of runs are quick.
type walk struct {
	*testing.T
	options   memory.Options
	exports   map[string]string         // by the name of the database, as it is before each run
	databases map[string]*memory.Medium // those that no run has changed
	effects   map[string]effect         // of the lines that have run, by their quoted words
}

// An effect is what a run has done.
type effect struct {
	code        int
	output      string
	mayWrite    bool     // it has opened a database for that
	changedRows []string // as they were before, in an export
	writtenRows int
}

func (e effect) hasChanged() bool { return len(e.changedRows)+e.writtenRows > 0 }

type fixedClock time.Time

func (c fixedClock) Now() time.Time { return time.Time(c) }

func newWalk(t *testing.T) *walk {
	shop := newTroubledShop(t)
	w := &walk{T: t, options: memory.Options{Clock: fixedClock(shop.Now()), Keys: nokeys.Store{}}, databases: map[string]*memory.Medium{}}
	w.effects = map[string]effect{}
	w.exports = map[string]string{"shop.db": w.export(shop.DB), "keys.db": w.export(memory.New())}
	t.Chdir(t.TempDir())
	t.Setenv(databaseVariable, "shop.db")
	for name := range w.exports {
		require.NoError(t, os.WriteFile(name, nil, 0o600))
	}
	require.NoError(t, os.WriteFile("shop.jsonl", []byte(w.exports["shop.db"]), 0o600))
	return w
}

// newTroubledShop returns a store with records for each command. Filters find some of them, and leave out others.
func newTroubledShop(t *testing.T) *incident.Shop {
	check := func(_ any, err error) { require.NoError(t, err) }
	ctx := t.Context()
	shop := incident.New(t, "")
	incident.Rebuild(t, shop.DB)
	flows := incident.NewFlowTrouble(shop.DB)
	flows.LeaveUnread(t, "bill-1", "bill-2", "bill-3")
	flows.HoldInvoices(t, func(d time.Duration) { shop.Advance(d + eventlog.MaxLease) })
	incident.FillLimits(t, shop.DB)
	check(shop.DB.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: countersign.DefaultScope(), Trigger: "mail", Pause: true, Operator: "ann"}))
	check(incident.Export.Record(ctx, shop.DB, incident.Order{}, &occurrence.RecordOptions{DataSubject: "ann"}))

	letters := port.Of(shop.DB).Letters()
	for _, key := range []string{"orders:1", "orders:2", "refunds:1", "returns:1"} {
		handler, id, _ := strings.Cut(key, ":")
		check(letters.KeepLetter(ctx, deadletter.Letter{Origin: deadletter.Origin{Key: key, MessageID: id, Handler: handler, Delivery: "d"}}))
	}
	check(letters.MarkLetters(ctx, deadletter.Decision{Key: "returns:1", By: deadletter.Operator{Name: "ann", Reason: "fixed"}}))

	now := shop.Now()
	shop.Set(now.AddDate(1, 0, 0)) // it leaves a watermark in the future
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	check(shop.DB.CommitOwner(ctx, durable.Commit{Owner: "late", Create: true, Inbox: durable.Inbox{ID: "1", PublishedAt: shop.Now()}, State: durable.Append(payload)}))
	shop.Advance(48 * time.Hour)
	check(retention.PruneAll(ctx, shop.DB, retention.Policy{Inbox: time.Hour}, nil))
	shop.Set(now)
	return shop
}

func (w *walk) export(db *memory.Store) string {
	var text strings.Builder
	require.NoError(w, storeadmin.Export(w.Context(), db.Store, &text))
	return text.String()
}

// medium returns a database as it is before each run. One that has no export is empty.
func (w *walk) medium(name string) *memory.Medium {
	if w.databases[name] == nil {
		w.databases[name] = memory.NewMedium()
		if export, exists := w.exports[name]; exists {
			db := memory.OpenWith(w.databases[name], &w.options)
			defer db.Close()
			require.NoError(w, storeadmin.Import(w.Context(), db.Store, strings.NewReader(export)))
		}
	}
	return w.databases[name]
}

// run returns what a line does. Each run begins with the same records, so a line runs only once.
func (w *walk) run(words []string) effect {
	key := fmt.Sprintf("%q", words)
	e, hasRun := w.effects[key]
	if hasRun {
		return e
	}
	opened := map[string]bool{}
	program := patientProgram
	program.Open = func(_ context.Context, req command.Request) (command.Backend, error) {
		e.mayWrite = e.mayWrite || req.Access != command.Read
		name := req.Tables + req.Database // other tables are another store
		if req.Access != command.Create && w.exports[name] == "" {
			return nil, os.ErrNotExist
		}
		opened[name] = true
		return memory.OpenWith(w.medium(name), &w.options), nil
	}
	var output strings.Builder
	e.code = command.Run(w.Context(), program, words, strings.NewReader(""), &output, &output)
	e.output = output.String()
	for name := range opened {
		w.noteChanges(name, &e)
	}
	w.effects[key] = e
	return e
}

// noteChanges adds the changes of a database to an effect, and discards that database if it has any.
func (w *walk) noteChanges(name string, e *effect) {
	db := memory.OpenWith(w.databases[name], &w.options)
	defer db.Close()
	before, after := w.exports[name], w.export(db)
	if before == after {
		return
	}
	delete(w.databases, name)
	e.changedRows = append(e.changedRows, rowsMissingIn(after, before)...)
	e.writtenRows += len(rowsMissingIn(before, after))
}

// rowsMissingIn returns the lines of other that an export lacks.
func rowsMissingIn(export, other string) []string {
	has := map[string]bool{}
	for row := range strings.Lines(export) {
		has[row] = true
	}
	return slices.DeleteFunc(slices.Collect(strings.Lines(other)), func(row string) bool { return has[row] })
}
