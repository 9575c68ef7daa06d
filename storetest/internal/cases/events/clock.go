package events

import (
	"fmt"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// useOwnClock opens the store without a clock. Then events, receipts and jobs have the store's own time.
func useOwnClock(t suite.T, h suite.Harness) {
	b, err := h.New(t)(t.Context(), suite.OpenOptions{})
	if err != nil {
		session.FailToOpen(t, err)
	}
	t.Cleanup(func() { _ = b.Close() })
	c := ownClock{t, session.NewHandle(b)}
	if c.store.Met[suite.NeedEvents] {
		c.must(c.store.RegisterEventTypes(t.Context(), sample.Register(sample.StandardTypes...)))
		c.check("events", c.appendEvents)
	}
	if c.store.Met[suite.NeedReceipts] {
		c.check("receipts", c.recordEffect)
	}
	if c.store.Met.Meets(suite.NeedJobs) {
		c.must(c.store.RegisterTriggers(t.Context(), sample.RegisterTriggers(sample.AnyPayload("a"))))
		c.check("jobs", c.recordJob)
	}
}

// An ownClock reads the time of a store by writing records. Each function gets an id that is new.
type ownClock struct {
	suite.T
	store *session.Handle
}

func (c ownClock) must(_ any, err error) {
	c.Helper()
	if err != nil {
		c.Fatalf("a request to a store without OpenOptions.Clock: %v", err)
	}
}

// check writes records until one has a time that only a clock with microseconds can show. Nine in ten have, so a sound store
// hardly ever needs a third.
//
// A system's clock can be coarser than that, and no store can do better on it. So the store fails only if its times are coarser
// than those of this process in the same period. The samples are spread over many ticks of such a clock.
func (c ownClock) check(what string, write func(id string) time.Time) {
	c.Helper()
	const samples = 30
	const skew = 10 * time.Minute // between the server's clock and the clock of this process
	storeUnit, systemUnit := time.Second, time.Second
	for n := range samples {
		at := write(fmt.Sprint(what, n))
		now := time.Now()
		if now.Sub(at).Abs() > skew || at != model.Microseconds(at) {
			c.Fatalf("one of the %s has the time %v, which must be now, in UTC, in microseconds", what, at)
		}
		storeUnit = min(storeUnit, unitOf(at))
		systemUnit = min(systemUnit, unitOf(model.Microseconds(now)))
		if storeUnit == time.Microsecond {
			return
		}
		for !time.Now().After(now.Add(time.Millisecond)) {
			time.Sleep(time.Millisecond)
		}
	}
	if storeUnit > systemUnit {
		c.Errorf("the times of %d %s are all multiples of %v; the store's own time must have microseconds", samples, what, storeUnit)
	}
}

// unitOf returns the greatest power of ten, up to a second, of which a time is a multiple.
func unitOf(at time.Time) time.Duration {
	unit := time.Second
	for time.Duration(at.Nanosecond())%unit != 0 {
		unit /= 10
	}
	return unit
}

func (c ownClock) appendEvents(id string) time.Time {
	c.Helper()
	c.must(c.store.AppendEvents(c.Context(), sample.AppendOf(sample.Event(sample.Noted, id, `1`), sample.Event(sample.Noted, id, `2`))))
	return c.timeOfEvents(id)
}

// timeOfEvents returns the time of the two events that one request has appended for a source.
func (c ownClock) timeOfEvents(source string) time.Time {
	c.Helper()
	page, err := c.store.ReadEvents(c.Context(), eventlog.ReadEvents{Sequence: sample.Orders, Filter: eventlog.Filter{Source: source}})
	if err != nil || len(page.Events) != 2 || page.Events[0].Occurred != page.Events[1].Occurred {
		c.Fatalf("want the two events of a request with the same time, got %+v, %v", page.Events, err)
	}
	return page.Events[0].Occurred
}

func (c ownClock) recordEffect(id string) time.Time {
	c.Helper()
	req := sample.Effect(id)
	if c.store.Met[suite.NeedEvents] {
		req.Events = []eventlog.Event{sample.Event(sample.Noted, id, `1`), sample.Event(sample.Noted, id, `2`)}
	}
	result, err := c.store.AppendWithReceipt(c.Context(), req)
	c.must(result, err)
	at := result.Receipt.RecordedAt
	if req.Events != nil && c.timeOfEvents(id) != at {
		c.Errorf("the receipt was recorded at %v, and its events occurred at %v", at, c.timeOfEvents(id))
	}
	return at
}

func (c ownClock) recordJob(id string) time.Time {
	c.Helper()
	c.must(c.store.RecordOccurrences(c.Context(), sample.WorkOf(sample.Queue, "a", id)))
	job, err := c.store.ReadOccurrence(c.Context(), occurrence.ReadOccurrence{Scope: sample.Queue, ID: occurrence.ID(sample.Queue, "a", id)})
	c.must(job, err)
	return job.RecordedAt
}
