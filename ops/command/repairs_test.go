package command_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A workshop is a server with its own clock and a worker. Its other system is down until a test sets isBack.
type workshop struct {
	*server
	clock  *stillClock
	db     *memory.Store
	worker *occurrence.Worker
	isBack bool
}

func newWorkshop(t *testing.T) *workshop {
	w := &workshop{clock: &stillClock{time.Now()}}
	w.server, w.db = newServerAt(t, w.clock)
	w.worker = occurrence.NewWorker(w.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	return w
}

func (w *workshop) callOtherSystem(context.Context, string) (int, error) {
	if !w.isBack {
		return 0, errors.New("connection refused")
	}
	return 1, nil
}

func (w *workshop) pass(length time.Duration) {
	w.Helper()
	w.clock.advance(length)
	_, err := w.worker.RunDue(w.Context())
	require.NoError(w, err)
}

// startFlow starts a flow with the id order-1, and lets it run. It is tried again after an hour.
func (w *workshop) startFlow(attempts int, handle func(*flow.Run) (int, error)) *flow.Flow[string, int] {
	w.Helper()
	kind := flow.Define[string, int]("checkout", flow.Options{Attempts: attempts, Backoff: func(int) time.Duration { return time.Hour }})
	kind.Handle(w.worker, func(f *flow.Run, _ string) (int, error) { return handle(f) })
	_, err := kind.Start(w.Context(), w.db, "", &occurrence.RecordOptions{ID: "order-1"})
	require.NoError(w, err)
	w.pass(0)
	return kind
}

// offered returns the first command with a name that show offers for order-1, with a reason.
func (w *workshop) offered(name string) string {
	w.Helper()
	out := w.run(0, "show order-1")
	found := regexp.MustCompile(`shopctl (` + name + ` .*)`).FindStringSubmatch(out)
	require.NotNil(w, found, out)
	return strings.Replace(found[1], "WHY", "asked", 1)
}

func TestOfferedRunEndsOnlyTheWaitThatWasSeen(t *testing.T) {
	w := newWorkshop(t)
	w.startFlow(10, func(f *flow.Run) (int, error) {
		if _, err := flow.Step(f, "welcome", w.callOtherSystem); err != nil {
			return 0, err
		}
		return 0, flow.Sleep(f, "trial", 14*24*time.Hour)
	})
	run := w.offered("run")
	w.pass(2 * time.Hour)
	w.run(0, run) // another failure is no change
	w.isBack = true
	w.pass(0)
	assert.Contains(t, w.run(1, run), "is not as you have seen it")
	w.pass(0)
	assert.Contains(t, w.run(0, "list -state sleeping"), "order-1")
	w.run(0, w.offered("run"))
}

func TestOfferedRunOfAHeldJobOutlastsItsTries(t *testing.T) {
	w := newWorkshop(t)
	type before struct{ ID, Cents int }
	type after struct{ ID, AmountCents int }
	occurrence.Define[after]("bill", occurrence.JobOptions{}).Handle(w.worker, func(context.Context, after, occurrence.Claimed) error {
		return nil
	})
	older := occurrence.Define[before]("bill", occurrence.JobOptions{})
	_, err := older.Record(t.Context(), w.db, before{1, 900}, &occurrence.RecordOptions{ID: "order-1"})
	require.NoError(t, err)
	w.pass(0)
	require.Contains(t, w.run(0, "list -state held"), "order-1")
	run := w.offered("run")
	w.pass(time.Hour)
	w.run(0, run)
}

func TestOutcomeReplacesOnlyOneThatWasSeen(t *testing.T) {
	w := newWorkshop(t)
	kind := w.startFlow(1, func(f *flow.Run) (int, error) { return flow.Step(f, "rate", w.callOtherSystem) })
	give := func(code int, offer, operator, result string) string {
		return w.run(code, strings.Replace(offer, "JSON", result+" -operator "+operator, 1))
	}
	stale := w.offered("outcome")
	give(0, stale, "ann", "1000")
	assert.Contains(t, give(1, stale, "bob", "10"), "somebody was first: ann")

	fresh := w.offered("outcome")
	give(0, fresh, "bob", "10")
	give(1, fresh, "eve", "1")
	assert.Contains(t, give(1, regexp.MustCompile(`-seen \S+`).ReplaceAllString(fresh, ""), "eve", "1"), "-seen")
	assert.Contains(t, w.run(1, "outcome -step rate -result 1 -reason typed -state waiting -all flow:checkout"), "1 refused")
	give(0, w.offered("outcome"), "eve", "100")
	w.pass(0)
	rate, _, err := kind.Ref("order-1").Result(t.Context(), w.db)
	require.NoError(t, err)
	assert.Equal(t, 100, rate)
}

func TestUndoSaysWhatCanHappenInstead(t *testing.T) {
	const ships, staysHeld = `irreversible step "ship"`, "can stay held"
	for name, c := range map[string]struct {
		attempts int
		options  []flow.StepOption[int]
		want     []string
	}{
		"retrying":               {10, nil, nil},
		"irreversible":           {10, []flow.StepOption[int]{flow.Irreversible}, []string{ships}},
		"held":                   {1, nil, []string{staysHeld}},
		"irreversible, and held": {1, []flow.StepOption[int]{flow.Irreversible}, []string{ships, staysHeld}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkshop(t)
			w.startFlow(c.attempts, func(f *flow.Run) (int, error) { return flow.Step(f, "ship", w.callOtherSystem, c.options...) })
			one, all := " "+flowSubject("checkout", "order-1"), " -state waiting flows"
			for _, rest := range []string{"-dry-run" + one, "-dry-run" + all, "-json -dry-run" + one, "-all" + all, one} {
				out := strings.ReplaceAll(w.run(0, "undo -reason called "+rest), `\"`, `"`)
				var said []string
				for _, warning := range []string{ships, staysHeld} {
					if strings.Contains(out, warning) {
						said = append(said, warning)
					}
				}
				assert.Equal(t, c.want, said, "%s\n%s", rest, out)
				if rest == one {
					assert.Equal(t, c.want == nil, strings.Contains(out, "a worker undoes its steps"), out)
				}
			}
			out := w.run(0, "show order-1")
			assert.Equal(t, c.options != nil, strings.Contains(out, ships), out)
			assert.Equal(t, c.options == nil, strings.Contains(out, "is being undone"), out)
		})
	}
}

func TestPreviewOfAnUndoSaysThatSomeFlowsWereNotChecked(t *testing.T) {
	w := newWorkshop(t)
	kind := flow.Define[string, int]("checkout", flow.Options{})
	for range 51 {
		_, err := kind.Start(t.Context(), w.db, "", nil)
		require.NoError(t, err)
	}
	for _, flags := range []string{"-dry-run", "-json -dry-run"} {
		assert.Contains(t, w.run(0, "undo -reason called -state waiting "+flags+" flows"), "only the first 50 flows", flags)
	}
}

func TestUndoWarnsOfAHeldChild(t *testing.T) {
	w := newWorkshop(t)
	pack := flow.Define[string, int]("pack", flow.Options{Attempts: 1})
	pack.Handle(w.worker, func(f *flow.Run, _ string) (int, error) { return flow.Step(f, "box", w.callOtherSystem) })
	w.startFlow(10, func(f *flow.Run) (int, error) {
		child, err := pack.StartChild(f, "parcel", "")
		if err != nil {
			return 0, err
		}
		return child.Wait(f, "packed")
	})
	w.pass(time.Second)
	for _, flags := range []string{"-dry-run ", ""} {
		assert.Contains(t, w.run(0, "undo -reason called "+flags+flowSubject("checkout", "order-1")), "a child that is held")
	}
}

func TestUndoWarnsOfACallInDoubt(t *testing.T) {
	w := newWorkshop(t)
	w.startFlow(10, func(f *flow.Run) (int, error) { return flow.Call(f, "charge", w.callOtherSystem, nil) })
	for _, flags := range []string{"-dry-run ", ""} {
		assert.Contains(t, w.run(0, "undo -reason called "+flags+flowSubject("checkout", "order-1")), "until that call is settled")
	}
}

func TestRetryAllKeepsTheOrderOfAKeyAfterOneTry(t *testing.T) {
	w := newWorkshop(t)
	sync := occurrence.Define[string]("sync", occurrence.JobOptions{Attempts: 1})
	sync.Handle(w.worker, func(context.Context, string, occurrence.Claimed) error { return errors.New("HTTP 403") })
	for n := range 3 {
		_, err := sync.Record(t.Context(), w.db, "", &occurrence.RecordOptions{ID: fmt.Sprint("change-", n), OrderKey: "account"})
		require.NoError(t, err)
		w.pass(time.Second)
	}
	w.run(0, "retry -reason try job/"+occurrence.ID(countersign.DefaultScope(), "sync", "change-0"))
	w.pass(time.Second)
	require.Regexp(t, `(?s)change-1.*change-2.*change-0`, w.run(0, "list"))
	assert.Regexp(t, `(?s)change-0.*change-1.*change-2`, w.run(0, "retry -reason back -dry-run sync"))
}

func TestShowSaysWhenTheAlarmOfADeadLetterEnds(t *testing.T) {
	w := newWorkshop(t)
	for _, key := range []string{"orders:1", "orders:?d"} {
		origin := deadletter.Origin{Key: key, MessageID: key[len(key)-1:], Handler: "orders", Delivery: "d"}
		_, err := port.Of(w.db).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin})
		require.NoError(t, err)
	}
	const keyed, keyless = "delivery/orders:1", "delivery/orders:%3Fd"
	assert.NotContains(t, w.run(0, "show "+keyed), "its alarm ends")
	assert.Contains(t, w.run(0, "show "+keyless), "(Keep), it can't be replayed, and its alarm ends")

	w.clock.advance(time.Second)
	later := once.Message{Handler: "orders", ID: "2", PublishedNow: true}
	_, err := once.Do(t.Context(), w.db, later, func(context.Context, *memory.Tx) (int, error) { return 0, nil })
	require.NoError(t, err)
	w.clock.advance(48 * time.Hour)
	_, err = retention.PruneAll(t.Context(), w.db, retention.Policy{Answers: 24 * time.Hour}, nil)
	require.NoError(t, err)
	assert.Regexp(t, "its alarm ends.* publish it again with its key and a new time", w.run(0, "show "+keyless))
	w.run(1, "replay -reason fixed "+keyless)
	assert.NotContains(t, w.run(0, "show "+keyed), "its alarm ends")
	w.run(0, "replay -reason fixed "+keyed)
}

func TestRetryTakesTheOwnIDOfAFlowAndReachesItsChildren(t *testing.T) {
	w := newWorkshop(t)
	pack := flow.Define[string, int]("pack", flow.Options{Attempts: 1})
	pack.Handle(w.worker, func(f *flow.Run, _ string) (int, error) { return flow.Step(f, "box", w.callOtherSystem) })
	w.startFlow(10, func(f *flow.Run) (int, error) {
		boxes, err := flow.All(f, "parcels", pack, []string{"a", "b"}, strings.ToUpper)
		return len(boxes), err
	})
	w.pass(25 * time.Hour)
	w.isBack = true
	assert.Contains(t, w.run(0, "show order-1"), "to retry the held flows that it waits for")
	rehearsed := w.run(0, "retry -dry-run -reason fixed order-1")
	assert.Contains(t, rehearsed, "would be retried (2 held flows in all)")
	assert.Equal(t, 2, strings.Count(rehearsed, "may have forgotten its key"))
	assert.Contains(t, w.run(0, "retry -reason fixed order-1"), "is now retried (2 held flows in all)")
	w.pass(0)
	assert.Contains(t, w.run(0, "show order-1"), "completed")

	_, err := pack.Start(t.Context(), w.db, "", &occurrence.RecordOptions{ID: "order-1"})
	require.NoError(t, err)
	assert.Contains(t, w.run(2, "retry -reason fixed order-1"), "pass the record name instead")

	acme := countersign.DefaultScope()
	acme.Namespace = "acme"
	_, err = pack.Start(t.Context(), w.db, "", &occurrence.RecordOptions{ID: "order-1", Scope: acme})
	require.NoError(t, err)
	assert.Contains(t, w.run(2, "retry -reason fixed order-1"), "flow:pack order-1 (tenant acme)")
}
