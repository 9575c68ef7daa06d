package ops

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/list"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/projection"
)

// maxCountedOfTenant is how many records of each state the overview of a tenant counts in a shared place.
const maxCountedOfTenant = 1_000

// readReport is [backlog.Read] for what the caller may see.
func readReport(ctx context.Context, s record.Store, o backlog.Options) (backlog.Report, error) {
	if err := s.CheckQueues(ctx); err != nil {
		return backlog.Report{}, err
	}
	if !s.HasTenant() {
		return backlog.Read(ctx, s.DB, o)
	}
	o.Tenant = s.Console.Tenant
	whole, err := backlog.Read(ctx, s.DB, o)
	if err != nil {
		return backlog.Report{}, err
	}
	v, err := record.NewView(ctx, s)
	if err != nil {
		return backlog.Report{}, err
	}
	report := backlog.Report{Now: whole.Now, AskedAt: whole.AskedAt}
	report.Places, err = countSharedPlaces(ctx, v)
	for _, p := range whole.Places {
		if isOwnPlace(s, p) {
			report.Places = append(report.Places, p)
			continue
		}
		at := slices.IndexFunc(report.Places, func(own backlog.Place) bool { return own.Kind == p.Kind && own.Name == p.Name })
		if at >= 0 && p.Kind == RelayPlace && report.Places[at].Waiting > 0 {
			report.Places[at].NoListedProcess = p.NoListedProcess
		}
	}
	return report, err
}

// isOwnPlace reports whether all that waits in a place belongs to the caller's tenant.
func isOwnPlace(s record.Store, p backlog.Place) bool {
	switch p.Kind {
	case TriggerPlace, SchedulePlace, ObserverPlace:
		return s.ShowsTenant(p.Scope.Namespace)
	case ErasurePlace:
		if kind, names, _ := p.Oldest.Parse(); kind == countersign.OwnerSubject {
			return s.ShowsOwner(names[0])
		}
		own := string(countersign.NewSubject("", s.Console.Tenant)) // escaped, and with the slash before it
		return strings.HasSuffix(p.Name, own)
	}
	return false
}

// countSharedPlaces returns the tenant's part of the outbox, the calls, new_jobs and the projections. The store counts
// these only for all tenants together, so the function reads the tenant's lists.
func countSharedPlaces(ctx context.Context, v *record.View) ([]backlog.Place, error) {
	c := sharedPlaces{now: v.Now, isWaitingKey: map[[2]string]bool{}, isHeldKey: map[[2]string]bool{}}
	for _, f := range []Filter{
		{Kind: countersign.EffectSubject},
		{Kind: countersign.EffectSubject, State: record.StatePending},
		{Kind: countersign.DeliverySubject},
		{Kind: countersign.DeliverySubject, Name: deadletter.NewJobs, State: occurrence.Waiting},
		{Kind: countersign.PartitionSubject},
	} {
		var items []Item
		isCut, err := list.Visit(ctx, v, f.Kind, f, maxCountedOfTenant, func(i Item) { items = append(items, i) })
		if err != nil {
			return nil, err
		}
		for _, i := range record.Distinct(items) {
			if p := c.add(f.Kind, i); p != nil && isCut {
				p.AtLeast = true
			}
		}
	}
	return c.places, nil
}

// sharedPlaces sums up items.
type sharedPlaces struct {
	now          time.Time
	places       []backlog.Place
	isWaitingKey map[[2]string]bool // by the kind and the owner of outbox messages
	isHeldKey    map[[2]string]bool // likewise, for those behind a parked one
}

// add counts an item, and returns its place. The result is nil for a partition of an observer, which has its own.
func (c *sharedPlaces) add(kind string, i Item) (p *backlog.Place) {
	switch {
	case kind == countersign.EffectSubject:
		p = c.place(backlog.Place{Kind: RelayPlace, Name: i.Name})
		c.addEffect(p, i)
	case kind == countersign.PartitionSubject && i.Tenant == "":
		feed := projection.Feed()
		name := strings.TrimPrefix(i.Name, backlog.ProjectionPrefix)
		p = c.place(backlog.Place{Kind: ProjectionPlace, Name: name, Scope: feed.Namespace.Scope(), Sequence: feed.Name})
		if i.State == record.StateQuarantined {
			p.Stuck++
		} else {
			p.Failing++
		}
	case inspect.IsNewJob(i.Subject):
		p = c.place(backlog.Place{Kind: NewJobsPlace, Name: deadletter.NewJobs})
		if i.State == record.StatePending {
			p.Waiting++
			noteOldest(p, i.Since, i.Subject)
		} else {
			p.Stuck++
			p.DeadLetters++
		}
	case kind == countersign.DeliverySubject:
		p = c.place(backlog.Place{Kind: GatePlace, Name: i.Name})
		p.Stuck++
	}
	return p
}

// place returns the place with the kind and the name of an empty one. The pointer is valid until the next call.
func (c *sharedPlaces) place(empty backlog.Place) *backlog.Place {
	at := slices.IndexFunc(c.places, func(p backlog.Place) bool { return p.Kind == empty.Kind && p.Name == empty.Name })
	if at < 0 {
		at = len(c.places)
		c.places = append(c.places, empty)
	}
	return &c.places[at]
}

func (c *sharedPlaces) addEffect(p *backlog.Place, i Item) {
	since := i.Since
	switch {
	case i.State == record.StateParked:
		p.Stuck++
		return
	case i.WaitsFor != "": // no relay can take it, so it is no backlog
		p.HeldSince = earlier(p.HeldSince, since)
		if key := [2]string{i.Name, i.OrderKey}; !c.isHeldKey[key] {
			c.isHeldKey[key] = true
			p.HeldKeys++
		}
		return
	case i.Attempts == 0 && i.Due.After(c.now):
		p.Later++
		p.Next = earlier(p.Next, i.Due)
		return
	case i.Attempts == 0 && i.Due.After(since): // a timer waits from its time on
		since = i.Due
	case i.Error != "":
		p.Failing++
		p.RetryAt = earlier(p.RetryAt, i.Due)
		if p.FailingItem == "" {
			p.FailingItem = i.Subject
			p.Error = i.Error
		}
	}
	p.Messages++
	noteOldest(p, since, i.Subject)
	if key := [2]string{i.Name, i.OrderKey}; !c.isWaitingKey[key] {
		c.isWaitingKey[key] = true
		p.Waiting++
	}
}

func noteOldest(p *backlog.Place, since time.Time, item countersign.Subject) {
	if oldest := earlier(p.Since, since); !oldest.Equal(p.Since) {
		p.Since = oldest
		p.Oldest = item
	}
}

// earlier ignores a zero time.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}
