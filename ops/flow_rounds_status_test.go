package ops_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var planChanged = flow.NewSignal[string]("plan changed")

// newShopOfRounds returns a shop whose checkouts continue whenever their round returns no error. A round gets the flow's id.
func newShopOfRounds(t *testing.T, run func(f *flow.Run, id string, round int) error) *flowShop {
	return newFlowShop(t, func(_ *flowShop, f *flow.Run, input string) (string, error) {
		id, digits, _ := strings.Cut(input, "#")
		ended, _ := strconv.Atoi(digits)
		if err := run(f, id, ended+1); err != nil {
			return "", err
		}
		return checkoutFlow.Continue(f, fmt.Sprint(id, "#", ended+1))
	})
}

// workEvery lets some time pass and runs what is due, several times.
func (s *flowShop) workEvery(d time.Duration, times int) {
	s.t.Helper()
	for range times {
		s.Advance(d)
		s.work()
	}
}

// requireNeedy checks that the list and the count have exactly these flows as needing attention.
func (s *flowShop) requireNeedy(want ...countersign.Subject) {
	s.t.Helper()
	require.ElementsMatch(s.t, want, subjects(listAll(s.t, s.db, ops.Filter{Limit: 1})))
	counts, err := ops.Count(s.t.Context(), s.db, ops.Filter{Kind: countersign.JobSubject})
	require.NoError(s.t, err)
	require.Contains(s.t, counts, ops.StateCount{Count: len(want)})
	overview, err := ops.ReadOverview(s.t.Context(), s.db)
	require.NoError(s.t, err)
	require.Equal(s.t, len(want) > 0, len(overview.NeedsAttention(0)) > 0)
}

func TestStatusWarnsOfALargeRoundUntilItEnds(t *testing.T) {
	tier.Slow(t)
	s := newShopOfRounds(t, func(f *flow.Run, _ string, round int) error {
		for n := 0; round == 1 && n < 13; n++ {
			page := func(context.Context, string) (string, error) { return strings.Repeat("x", 1<<20-2), nil }
			if _, err := flow.Step(f, fmt.Sprint("page-", n), page); err != nil {
				return err
			}
		}
		return flow.Sleep(f, "pause", time.Hour)
	})
	subject := s.start("import")
	status := s.status("checkout")
	assert.Equal(t, `1 flow has reached four fifths of a limit of a round ("import"): end rounds earlier with Continue`, status.Note)
	assert.Equal(t, [2]int{1, 0}, [2]int{status.Warned, status.Stuck})
	s.requireNeedy(subject)
	listed := listAll(t, s.db, ops.Filter{State: "warned"})
	assert.Equal(t, "its round has reached four fifths of a limit", listed[0].Warning)
	assert.Contains(t, listed[0].Note, "call Continue")

	s.workEvery(time.Hour, 1)
	s.requireNeedy()
}

func TestFlowWithSeveralTroublesIsListedOnce(t *testing.T) {
	isBroken := false
	s := newShopOfRounds(t, func(f *flow.Run, id string, _ int) error {
		if isBroken && id == "held" {
			_, err := flow.Step(f, "ship", fails(errors.New("away")))
			return err
		}
		return nil
	})
	flows := []countersign.Subject{s.start("held"), s.start("unread"), s.start("idle")}
	for _, id := range []string{"held", "unread"} {
		require.NoError(t, settled.Send(t.Context(), s.db, checkoutFlow.Ref(id), "secret"))
	}
	s.workEvery(time.Second, flowstore.ManyIdleRounds-2)
	assert.Zero(t, s.status("checkout").Warned)
	assert.Equal(t, ops.WaitCounts{Scheduled: 3}, s.status("checkout").Waits)
	s.workEvery(time.Second, 1)
	isBroken = true
	s.workEvery(time.Second, 1)

	status := s.status("checkout")
	assert.Equal(t, [3]int{1, 2, 3}, [3]int{status.Stuck, status.Unread, status.Warned})
	assert.Contains(t, status.Note, "2 unfinished flows have signals for which a whole round has not waited; "+
		`3 flows have called Continue at least 20 times in a row without a wait or a signal ("held", "unread", "idle")`)
	s.requireNeedy(flows...)
	assert.Equal(t, flows[:2], subjects(listAll(t, s.db, ops.Filter{State: "unread", Limit: 1})))
	assert.Equal(t, flows, subjects(listAll(t, s.db, ops.Filter{State: "warned", Limit: 1})))

	require.NoError(t, s.do(flows[2], ops.Decision{Action: ops.Abort}))
	s.requireNeedy(flows[:2]...)
}

func TestDismissalDependsOnTheSignalsThatWereSeen(t *testing.T) {
	s := newShopOfRounds(t, func(f *flow.Run, _ string, _ int) error { return flow.Sleep(f, "pause", time.Hour) })
	subject := s.start("ann")
	send := func() { require.NoError(t, settled.Send(t.Context(), s.db, checkoutFlow.Ref("ann"), "secret")) }
	send()
	s.workEvery(time.Hour, 1)
	s.requireNeedy()
	s.workEvery(time.Hour, 1)
	seen := listAll(t, s.db, ops.Filter{})[0]
	assert.Contains(t, seen.Note, `1 signal for which a whole round has not waited ("settled")`)
	assert.Subset(t, seen.Actions, []ops.Action{ops.Dismiss, ops.Undo})

	send()
	s.workEvery(time.Hour, 2)
	require.ErrorIs(t, s.do(subject, ops.Decision{Action: ops.Dismiss, Seen: seen.Seen}), countersign.ErrConflict, "it would delete a second signal")
	seen = listAll(t, s.db, ops.Filter{})[0]
	s.workEvery(time.Hour, 1)
	require.NoError(t, s.do(subject, ops.Decision{Action: ops.Dismiss, Seen: seen.Seen}), "a further round changes nothing")
	s.requireNeedy()
}

func TestHealthyFlowsOfManyYearsWaitAsPlanned(t *testing.T) {
	const year = 365 * 24 * time.Hour
	var s *flowShop
	s = newShopOfRounds(t, func(f *flow.Run, id string, _ int) (err error) {
		if _, err := flow.Step(f, "charge", succeeds); err != nil {
			return err
		}
		switch id {
		case "sleeps":
			return flow.SleepUntil(f, "renewal", s.Now().Add(year))
		case "only time":
			_, err = flow.First(f, "renewal", flow.After(year))
		case "signals":
			_, err = flow.First(f, "renewal", settled.Into(nil), planChanged.Into(nil), flow.After(year))
		case "for ever":
			_, err = flow.First(f, "renewal", settled.Into(nil), planChanged.Into(nil))
		}
		if errors.Is(err, flow.ErrTimeout) {
			return nil
		}
		return err
	})
	sleeps, onlyTime, signals, forEver := s.start("sleeps"), s.start("only time"), s.start("signals"), s.start("for ever")
	s.workEvery(year, 3)
	s.requireNeedy()
	status := s.status("checkout")
	assert.Equal(t, ops.Backlog{
		Kind: "job", Name: status.Name, Flow: "checkout", Waiting: 4, WaitsFor: status.WaitsFor, Waits: ops.WaitCounts{Sleeping: 2, AwaitingSignal: 2},
		NoListedProcess: true,
	}, status)
	items := map[countersign.Subject]ops.Item{}
	for _, i := range append(listAll(t, s.db, ops.Filter{State: "sleeping"}), listAll(t, s.db, ops.Filter{State: "awaiting_signal"})...) {
		items[i.Subject] = i
		assert.Zero(t, i.Since)
		assert.Zero(t, i.Attempts)
		assert.Equal(t, i.Subject == sleeps, i.Note != "", "only a sleep can be ended early")
	}
	for _, subject := range []countersign.Subject{sleeps, onlyTime, signals} {
		assert.WithinDuration(t, s.Now().Add(year), items[subject].Due, time.Second)
	}
	assert.Zero(t, items[forEver].Due, "its job is due only to look again")
	assert.NotContains(t, items[onlyTime].Actions, ops.Run)
}

func TestFirstIsDeadlockedOnlyIfNothingElseCanEndIt(t *testing.T) {
	for way, deadlocked := range map[string]int{"one child": 4, "two children": 5, "free child": 0, "timeout": 0, "signal": 0, "ended round": 0} {
		t.Run(way, func(t *testing.T) {
			s := newShopOfRounds(t, func(f *flow.Run, id string, round int) error {
				switch {
				case id == "child":
					return flow.Sleep(f, "pause", time.Hour)
				case round == 1:
					return nil
				case id == "b":
					child, _ := checkoutFlow.StartChild(f, "credit", "child", flow.OrderKey("a"))
					_, err := child.Wait(f, "credited")
					return err
				case round == 3:
					child, _ := checkoutFlow.StartChild(f, "other", "child")
					_, err := child.Wait(f, "done")
					return err
				}
				child, _ := checkoutFlow.StartChild(f, "credit", "child", flow.OrderKey("b"))
				sources := []flow.Source{child.Into(nil)}
				switch way {
				case "two children":
					other, _ := checkoutFlow.StartChild(f, "other", "child", flow.OrderKey("b"))
					sources = append(sources, other.Into(nil))
				case "free child":
					other, _ := checkoutFlow.StartChild(f, "other", "child")
					sources = append(sources, other.Into(nil))
				case "timeout":
					sources = append(sources, flow.After(1000*time.Hour))
				case "signal":
					sources = append(sources, settled.Into(nil))
				case "ended round":
					sources = append(sources, flow.After(time.Second))
				}
				if _, err := flow.First(f, "credited", sources...); !errors.Is(err, flow.ErrTimeout) {
					return err
				}
				return nil
			})
			s.startWithKey("a", "a", "a")
			s.startWithKey("b", "b", "b")
			s.workEvery(time.Second, 3)
			assert.Equal(t, deadlocked, s.status("checkout").Deadlocked)
			marked := 0
			for _, i := range listAll(t, s.db, ops.Filter{State: "waiting", Limit: 1}) {
				if i.IsDeadlocked {
					marked++
				}
			}
			assert.Equal(t, deadlocked, marked)
		})
	}
}

func TestOldStepsAreFoundInLaterAndInLargeRounds(t *testing.T) {
	tier.Slow(t)
	s := newShopOfRounds(t, func(f *flow.Run, id string, round int) error {
		if round < 3 {
			return flow.Sleep(f, "pause", 100*time.Hour)
		}
		for n := 0; id == "large" && n < 9; n++ {
			page := func(context.Context, string) (string, error) { return strings.Repeat("x", 1<<20-2), nil }
			if _, err := flow.Step(f, fmt.Sprint("page-", n), page); err != nil {
				return err
			}
		}
		_, err := flow.Step(f, "ship", fails(errors.New("away")))
		return err
	})
	s.start("large")
	s.start("small")
	s.workEvery(100*time.Hour, 2)
	assert.Zero(t, s.status("checkout").OldSteps, "only the flows are old")
	s.Advance(25 * time.Hour)
	assert.Equal(t, 2, s.status("checkout").OldSteps)
	assert.Equal(t, ops.OpenStep{Name: "ship", Round: 3}, listAll(t, s.db, ops.Filter{})[1].OldStep)
}

func TestSearchKnowsTheRoundsOfALongFlow(t *testing.T) {
	const signals = 110 // their ids sort before the steps
	keys := map[string]string{}
	var child string
	s := newShopOfRounds(t, func(f *flow.Run, _ string, round int) error {
		for n := 0; round == 1 && n < signals; n++ {
			if _, err := settled.Await(f, fmt.Sprint("settled-", n), 0); err != nil {
				return err
			}
		}
		keep := func(step string, err error) func(context.Context, string) (string, error) {
			return func(_ context.Context, key string) (string, error) {
				keys[fmt.Sprint(step, round)] = key
				return fmt.Sprint("ch_", round), err
			}
		}
		for n := range 20 { // more than a page
			_, _ = flow.Step(f, fmt.Sprint("step-", n), keep(fmt.Sprintf("step-%d/", n), nil))
		}
		started, _ := partFlow.StartChild(f, strings.Repeat("p", 256), "photo")
		child = started.ID()
		var problem error
		if round == 4 {
			problem = errors.New("the connection was reset")
		}
		_, err := flow.Call(f, "charge", keep("charge", problem), nil)
		return err
	})
	subject := s.start("ann")
	for range signals {
		require.NoError(t, settled.Send(t.Context(), s.db, checkoutFlow.Ref("ann"), "secret"))
	}
	s.workEvery(time.Second, 4)

	search := func(text string) []ops.Item {
		found, err := ops.Search(t.Context(), s.db, text)
		require.NoError(t, err)
		require.NotEmpty(t, found.Items, text)
		return found.Items
	}
	for _, step := range []string{"step-9/3", "step-9/4", "charge3", "charge4"} {
		assert.Equal(t, subject, search(keys[step])[0].Subject, step)
	}
	call := search(keys["charge4"])[1]
	assert.Equal(t, "call charge (round 4) of flow:checkout ann", call.Title)
	assert.Contains(t, call.Error, "the connection was reset")
	assert.Contains(t, search(child)[0].Title, "ppp (round 4) of job/")
	located, err := ops.Locate(t.Context(), s.db, "ch_3", ops.LocateOptions{ShowOptions: ops.ShowOptions{Payloads: true}})
	require.NoError(t, err)
	assert.Contains(t, subjects(located.Matches), subject)
}
