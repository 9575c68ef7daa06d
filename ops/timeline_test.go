package ops_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A randomOrder is a generated history. While it runs, it notes which fact has caused which, in the words of factsOf.
type randomOrder struct {
	*countersigntest.Database[*memory.Store]
	db       *memory.Store
	random   *rand.Rand
	maxPause int // in milliseconds; with 0, all times are equal
	position uint64
	causes   [][2]string
}

var paymentMachine = durable.Machine[int, int, int]{
	Version: 1,
	Apply:   func(sum, _ int) int { return sum + 1 },
	Decide: func(sum, events int) (d durable.Decision[int], _ error) {
		for n := range events {
			d.Events = append(d.Events, n)
			d.Effects = append(d.Effects, durable.EffectRequest{Kind: fmt.Sprint("paid-", sum+n+1), Payload: n})
		}
		return d, nil
	},
}

func (o *randomOrder) pause() {
	o.Advance(time.Duration(o.random.IntN(o.maxPause+1)) * time.Millisecond)
}

// expect notes that each fact has caused the next.
func (o *randomOrder) expect(facts ...string) {
	for n := 1; n < len(facts); n++ {
		o.causes = append(o.causes, [2]string{facts[n-1], facts[n]})
	}
}

// pay commits some events of the owner, each with an outbox message.
func (o *randomOrder) pay(ctx context.Context, tx *memory.Tx, cause string) error {
	o.pause()
	defer o.pause()
	events := 1 + o.random.Uint64N(2)
	handled := fmt.Sprint("handled ", o.position+events)
	if o.position > 0 {
		o.expect(fmt.Sprint("event position ", o.position), handled)
	}
	for range events {
		o.position++
		o.expect(cause, handled, fmt.Sprint("event position ", o.position), fmt.Sprintf("paid-%d requested", o.position))
	}
	host := durable.NewHost(tx, paymentMachine, &durable.HostOptions{Create: true})
	_, err := host.Handle(ctx, durable.Grant{Owner: "order"}, durable.Inbox{ID: fmt.Sprint(o.random.Int())}, int(events))
	return err
}

// checkOut runs a step for each word of a plan.
func (o *randomOrder) checkOut(f *flow.Run, plan string) (_ string, err error) {
	previous := "flow:checkout order recorded"
	for n, kind := range strings.Fields(plan) {
		name := fmt.Sprint(kind, n)
		o.expect("answered", name)
		switch kind {
		case "tx":
			_, err = flow.Tx(f, o.db, name, func(ctx context.Context, tx *memory.Tx) (int, error) {
				o.Advance(time.Millisecond) // only the time tells which transaction has enqueued a job
				o.expect(previous, name, "mail "+name+" recorded")
				return 0, errors.Join(occurrence.RecordFollowUp(ctx, tx, "mail", name, 1), o.pay(ctx, tx, name))
			})
		case "child":
			o.expect(previous, name)
			_, err = partFlow.StartChild(f, name, "")
		default:
			_, err = flow.Call(f, name, func(context.Context, string) (int, error) {
				o.pause()
				o.expect(previous, "call "+name+" called", "call "+name+" attempted", name)
				if kind == "doubt" {
					return 0, errors.New("timeout")
				}
				return 0, nil
			}, nil)
		}
		if err != nil {
			return "", err
		}
		previous = name
	}
	o.expect(previous, "flow:checkout order completed")
	return "", nil
}

func (o *randomOrder) run(t *testing.T) {
	ctx := t.Context()
	plan := ""
	for range 1 + o.random.IntN(4) {
		plan += []string{"tx ", "tx ", "call ", "child ", "doubt "}[o.random.IntN(5)]
	}
	message := once.Message{Handler: "place", ID: "order"}
	request := "published"
	switch o.random.IntN(3) {
	case 0:
		message.PublishedNow = true
	case 1:
		message.PublishedAt = o.Now().Add(time.Second) // the publisher's clock is ahead
	default:
		request = "answered"
	}
	_, err := once.Do(ctx, o.db, message, func(ctx context.Context, tx *memory.Tx) (int, error) {
		o.expect(request, "flow:checkout order recorded")
		_, err := checkoutFlow.Start(ctx, tx, plan, &occurrence.RecordOptions{ID: "order"})
		for range 1 + o.random.IntN(2) {
			err = errors.Join(err, o.pay(ctx, tx, request))
		}
		return 0, err
	})
	require.NoError(t, err)

	worker := occurrence.NewWorker(o.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	checkoutFlow.Handle(worker, o.checkOut)
	partFlow.Handle(worker, func(*flow.Run, string) (string, error) { return "", nil })
	countersigntest.Work(t, worker)
	if calls := listAll(t, o.db, ops.Filter{Kind: countersign.DeliverySubject}); len(calls) > 0 && o.random.IntN(2) == 0 {
		absent := decide(ops.Absent)
		absent.Subject = calls[0].Subject
		absent.Seen = calls[0].Seen
		o.pause()
		_, err = ops.Do(ctx, o.db, absent)
		require.NoError(t, err)
		o.Advance(time.Hour)
		countersigntest.Work(t, worker)
		call, _, _ := strings.Cut(calls[0].Title, " of ")
		o.expect(call+" called", call+" absent", call+" called again", call+" attempted")
	}

	claimed, err := o.db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	first := claimed[0].Publications[0].Effect
	isParked := o.random.IntN(2) == 0 // otherwise the later messages wait behind it
	_, err = o.db.SettleEffects(ctx, relay.SettleEffects{Lease: claimed[0].Lease, Failed: first.ID, Error: "refused", Park: isParked})
	require.NoError(t, err)
	if isParked {
		skip := decide(ops.Skip)
		skip.Subject = countersign.NewSubject(countersign.EffectSubject, "order", first.ID)
		_, err = ops.Do(ctx, o.db, skip)
		require.NoError(t, err)
		o.expect(first.Kind+" requested", first.Kind+" skip", first.Kind+" rejected")
	}
}

// factsOf returns the place of each fact in a story, and requires that none stands twice.
func factsOf(t *testing.T, s ops.Story) map[string]int {
	titles := map[countersign.Subject]string{}
	for _, i := range s.Items {
		titles[i.Subject] = i.Title
	}
	places := map[string]int{}
	for n, e := range s.Entries {
		fact := strings.TrimSpace(titles[e.Subject] + " " + e.What)
		switch {
		case e.StepLabel != "":
			fact = e.StepLabel
		case e.What == "called" && strings.HasPrefix(e.Detail, "again"):
			fact += " again"
		case e.What == "handled":
			fact = "handled " + strings.TrimPrefix(e.Detail, "now at position ")
		case e.What == "event":
			fact = "event " + strings.TrimSuffix(e.Detail, ", version 1")
		}
		require.NotContains(t, places, fact, "it stands twice in the story of %s", s.Items[0].Subject)
		places[fact] = n
	}
	return places
}

// The test generates a history for each seed, and checks the search for its order and the story of each record.
// It then generates a cancelled flow with children, and checks their rows and bars.
func TestTimelineHasEachFactOnceAndAfterItsCause(t *testing.T) {
	seeds := 18
	if tier.IsThorough() {
		seeds = 60
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			o := &randomOrder{Database: countersigntest.Memory(t), random: rand.New(rand.NewPCG(uint64(seed), 0)), maxPause: seed % 3}
			o.db = o.Open()
			o.run(t)

			found, err := ops.Locate(t.Context(), o.db, "order", ops.LocateOptions{ShowOptions: ops.ShowOptions{Payloads: true}})
			require.NoError(t, err)
			require.Len(t, found.Stories, 1)
			stories := found.Stories
			for _, i := range found.Stories[0].Items {
				stories = append(stories, show(t, o.db, i.Subject))
			}
			for n, story := range stories {
				places := factsOf(t, story)
				for _, pair := range o.causes {
					cause, hasCause := places[pair[0]]
					effect, hasEffect := places[pair[1]]
					if hasCause && hasEffect {
						require.Less(t, cause, effect, "%q in the story of %s: %v", pair, story.Items[0].Subject, places)
					} else {
						require.NotZero(t, n, "the search lacks one of %q: %v", pair, places)
					}
				}
			}
			for _, e := range stories[0].Entries {
				assert.False(t, e.What == "requested" && e.Payload == nil, "the copy with the payload is kept")
			}
			o.checkChildren(t, o.cancelFamily(t))
		})
	}
}

func TestStepLastsFromTheEndOfThePreviousOne(t *testing.T) {
	s := newFlowShop(t, func(s *flowShop, f *flow.Run, _ string) (string, error) {
		slow := func(context.Context, string) (int, error) {
			s.Advance(2 * time.Second)
			return 0, nil
		}
		_, _ = flow.Step(f, "check", slow)
		_ = flow.Sleep(f, "cool-off", time.Hour)
		_, _ = flow.Call(f, "charge", slow, nil)
		return settled.Await(f, "settlement", 0)
	})
	began := s.Now()
	subject := s.start("42")
	s.Advance(time.Hour)
	s.work()
	s.Advance(time.Minute)
	var spans []string
	for _, step := range show(t, s.db, subject).Flows[0].Steps {
		spans = append(spans, fmt.Sprint(step.From.Sub(began), step.To.Sub(began)))
	}
	assert.Equal(t, []string{"0s 2s", "2s 1h0m2s", "1h0m2s 1h0m4s", "1h0m4s 1h1m4s"}, spans)
}

func TestUndoLastsFromTheEndOfAChildThatUndoes(t *testing.T) {
	giveBack := flow.Define[string, string]("give-back", flow.Options{})
	s := newFlowShop(t, func(s *flowShop, f *flow.Run, _ string) (string, error) {
		_ = s.charge(f)
		child, _ := partFlow.StartChild(f, "part", "", flow.UndoChild(giveBack))
		_, _ = child.Wait(f, "parts")
		return "", errDeclined
	})
	giveBack.Handle(s.worker, func(f *flow.Run, _ string) (string, error) { return "", flow.Sleep(f, "post", time.Hour) })
	subject := s.start("42")
	s.FinishFlows(s.worker)
	undos := show(t, s.db, subject).Flows[0].Undos
	require.Len(t, undos, 2)
	assert.Equal(t, undos[0].To, undos[1].From)
}
