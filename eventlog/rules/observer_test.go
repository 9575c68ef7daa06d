package rules

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRetryDelayNeverOverflows(t *testing.T) {
	last := time.Duration(0)
	for _, n := range []int{0, 1, 2, 3, 9, 10, 11, 64, 200, int(^uint(0) >> 1)} {
		d := repeat.Delay(n, eventlog.FirstRetry, eventlog.LongestRetry)
		assert.GreaterOrEqual(t, d, last)
		assert.LessOrEqual(t, d, eventlog.LongestRetry)
		last = d
	}
	assert.Equal(t, time.Second, repeat.Delay(1, eventlog.FirstRetry, eventlog.LongestRetry))
	assert.Equal(t, 8*time.Second, repeat.Delay(4, eventlog.FirstRetry, eventlog.LongestRetry))
}

// A reader does what a runner does, with the least code: it handles events one after another,
// saves after each, and reads its state again whenever it wants to.
type reader struct {
	t       *testing.T
	rand    *rand.Rand
	now     time.Time
	calm    bool                    // nothing fails any more
	slice   ObserverSlice           // what is stored
	sources []string                // of the events
	handled []bool                  // or skipped
	saves   []eventlog.SaveObserver // under the present fence
}

var readerKey = eventlog.ObserverKey{Sequence: eventlog.Sequence{Name: "log"}, Name: "reader"}

// decide applies a plan to what is stored.
func (r *reader) decide(plan ObserverPlan, err error) {
	r.t.Helper()
	require.NoError(r.t, err)
	r.slice.State = &plan.State
	for _, p := range plan.Put {
		r.slice.Partitions[p.Source] = p
	}
	for _, source := range plan.Delete {
		delete(r.slice.Partitions, source)
	}
	for _, p := range plan.Skipped {
		r.handled[p.From] = true
	}
}

func (r *reader) claim() {
	r.decide(DecideObserverClaim(r.slice, eventlog.ClaimObserver{Key: readerKey, Holder: "one"}))
	r.saves = nil
}

func (r *reader) save(next uint64, p ...eventlog.PartitionProgress) {
	req := eventlog.SaveObserver{Key: readerKey, Fence: r.slice.State.Fence, Next: next, Partitions: p}
	r.decide(DecideObserverSave(r.slice, req))
	r.saves = append(r.saves, req)
}

// handle handles the event at the cursor, or the next one of a partition that is set aside.
func (r *reader) handle() {
	next := r.slice.State.Next
	source, from, attempt := "", next, 1
	for _, p := range r.slice.Partitions {
		if !p.Quarantined && !p.RetryAt.After(r.now) && p.From <= next && r.rand.IntN(2) == 0 {
			source, from, attempt = p.Source, p.From, p.Attempts+1
		}
	}
	if source != "" {
		for from < next && r.sources[from] != source {
			from++
		}
		if from == next {
			r.save(0, eventlog.PartitionProgress{Source: source, From: from, Done: true})
			return
		}
		if from != r.slice.Partitions[source].From {
			attempt = 1
		}
	} else if int(next) == len(r.sources) {
		return
	}
	progress := eventlog.PartitionProgress{Source: r.sources[from], From: from}
	failed := !r.calm && r.rand.IntN(3) == 0
	if p, aside := r.slice.Partitions[r.sources[from]]; source == "" && aside && from >= p.From {
		r.save(from + 1) // passes over it
		return
	}
	switch {
	case failed:
		progress.Failed, progress.Attempt, progress.Error = true, attempt, "on purpose"
	case !r.calm && source == "" && r.rand.IntN(5) == 0: // slow: it is set aside before it is handled
	default:
		r.handled[from] = true
		progress.From++
		progress.Done = source != "" && !slices.Contains(r.sources[from+1:next], source) // it has missed no other
	}
	switch {
	case source != "":
		r.save(0, progress)
	case r.handled[from] && progress.From > from:
		r.save(from + 1)
	default:
		r.save(from+1, progress)
	}
}

// check checks that nothing counts as handled that was not.
func (r *reader) check() {
	r.t.Helper()
	for n, source := range r.sources {
		p, aside := r.slice.Partitions[source]
		if done := !aside && uint64(n) < r.slice.State.Next || aside && uint64(n) < p.From; done && !r.handled[n] {
			r.t.Fatalf("event %d of %s counts as handled: %+v, %+v", n, source, r.slice.State, p)
		}
	}
}

// repeat sends an earlier save again, as if it had arrived late.
func (r *reader) repeat() {
	if len(r.saves) == 0 {
		return
	}
	before := *r.slice.State
	partitions := maps.Clone(r.slice.Partitions)
	r.decide(DecideObserverSave(r.slice, r.saves[r.rand.IntN(len(r.saves))]))
	require.Equal(r.t, before.Next, r.slice.State.Next)
	require.Equal(r.t, partitions, r.slice.Partitions)
}

// Whatever is saved, retried, skipped and replayed: no event counts as handled that was not, a
// save that comes late or twice changes nothing, and everything is handled in the end.
func TestObserverRulesInRandomHistories(t *testing.T) {
	tier.Slow(t)
	for seed := range uint64(1_000) {
		r := &reader{t: t, rand: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(1_000, 0).UTC()}
		r.slice.Partitions = map[string]eventlog.Partition{}
		for range 12 {
			r.sources = append(r.sources, string(rune('a'+r.rand.IntN(3))))
		}
		r.handled, r.slice.Tail = make([]bool, len(r.sources)), uint64(len(r.sources))
		r.slice.Now = r.now
		r.claim()
		for range 150 {
			r.now = r.now.Add(time.Duration(r.rand.Int64N(int64(2 * time.Second))))
			r.slice.Now = r.now
			source := r.sources[r.rand.IntN(len(r.sources))]
			switch p, aside := r.slice.Partitions[source]; r.rand.IntN(30) {
			case 0:
				r.claim()
			case 1:
				r.decide(DecideObserverReplay(r.slice, eventlog.ReplayObserver{Key: readerKey, From: uint64(r.rand.IntN(int(r.slice.State.Next) + 1))}))
				r.claim()
			case 2:
				r.decide(DecideObserverReplay(r.slice, eventlog.ReplayObserver{Key: readerKey, Source: source, From: uint64(r.rand.IntN(int(r.slice.State.Next) + 1))}))
				r.claim()
			case 3, 4:
				if aside {
					r.decide(DecidePartitionRetry(r.slice, eventlog.RetryPartition{Key: readerKey, Source: source, Operator: "ops", Reason: "none", Skip: p.Attempts > 0 && r.rand.IntN(3) == 0, Event: p.From}))
					r.saves = nil // a first failure that comes late counts again
				}
			case 5, 6, 7, 8:
				r.repeat()
			default:
				r.handle()
			}
			r.check()
		}
		r.calm = true
		for range 200 {
			r.now = r.now.Add(eventlog.LongestRetry)
			r.slice.Now = r.now
			for source, p := range r.slice.Partitions {
				if p.Quarantined {
					r.decide(DecidePartitionRetry(r.slice, eventlog.RetryPartition{Key: readerKey, Source: source, Operator: "ops"}))
				}
			}
			r.handle()
		}
		require.NotContains(t, r.handled, false, "seed %d: %+v", seed, r.slice)
	}
}

// A release that arrives late does not free the observer for which the holder has a new claim.
func TestLateReleaseChangesNothing(t *testing.T) {
	r := &reader{t: t, slice: ObserverSlice{Now: time.Unix(1_000, 0).UTC(), Partitions: map[string]eventlog.Partition{}}}
	r.claim()
	release := eventlog.SaveObserver{Key: readerKey, Fence: r.slice.State.Fence, Release: true}
	r.claim()
	_, err := DecideObserverSave(r.slice, release)
	var stale *eventlog.StaleObserverError
	require.ErrorAs(t, err, &stale)
}
