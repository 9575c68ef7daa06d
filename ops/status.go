package ops

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/operator"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
)

// A Backlog is what waits in one place.
type Backlog struct {
	Kind    string    `json:"kind"`           // of a subject, as in "job"; or "schedule" or "erasure"
	Name    string    `json:"name"`           // a trigger's subject, a kind of effects, an observer, or a schedule
	Waiting int       `json:"waiting"`        // jobs, owners with effects, events, or messages
	Since   time.Time `json:"since,omitzero"` // since when the first one could be handled; zero if that is not stored
	Running int       `json:"running"`
	Stuck   int       `json:"stuck"`         // what an operator must decide about: see [List], which leaves out schedules
	Note    string    `json:"note,omitzero"` // what is wrong, as far as the store knows
}

// Status returns what waits, since when, and what needs somebody. Places where nothing waits are left out. Large numbers are cut: see
// [occurrence.MaxCount], [ack.MaxCount] and [github.com/countersign/countersign/relay.MaxBacklog].
func Status(ctx context.Context, db store.Backend) ([]Backlog, error) {
	if err := check(ctx, db); err != nil {
		return nil, err
	}
	ctx = operator.WithSurvey(ctx)
	all := []Backlog{}
	for _, read := range []func(context.Context, store.Backend) ([]Backlog, error){jobBacklogs, effectBacklogs, observerBacklogs, deliveryBacklogs, erasureBacklogs} {
		some, err := read(ctx, db)
		if err != nil {
			return nil, err
		}
		all = append(all, some...)
	}
	return all, nil
}

func jobBacklogs(ctx context.Context, db store.Backend) (all []Backlog, err error) {
	scopes, err := db.ListQueues(ctx)
	if err != nil {
		return nil, err
	}
	for _, scope := range scopes {
		triggers, err := db.ReadQueue(ctx, scope)
		if err != nil {
			return nil, err
		}
		for _, t := range triggers {
			if b := triggerBacklog(scope, t); b.Waiting+b.Running+b.Stuck > 0 || b.Note != "" {
				all = append(all, b)
			}
		}
		schedules, err := db.ListSchedules(ctx, scope)
		if err != nil {
			return nil, err
		}
		for _, s := range schedules {
			if s.LastError != "" {
				all = append(all, Backlog{Kind: "schedule", Name: s.ID, Stuck: 1, Note: "it records no jobs: " + s.LastError})
			}
		}
	}
	return all, nil
}

func triggerBacklog(scope countersign.Scope, t occurrence.TriggerStatus) Backlog {
	b := Backlog{
		Kind: countersign.JobSubject, Name: string(triggerSubject(scope, t.Trigger)),
		Waiting: t.Counts[occurrence.Waiting], Since: t.WaitingSince, Running: t.Counts[occurrence.InProgress], Stuck: t.Counts[occurrence.Quarantined],
	}
	if by := t.Settings.Paused; by.Operator != "" {
		b.Note = fmt.Sprintf("paused by %s: %s", by.Operator, by.Reason)
	}
	return b
}

func effectBacklogs(ctx context.Context, db store.Backend) (all []Backlog, err error) {
	kinds, err := db.ReadBacklog(ctx)
	for _, k := range kinds {
		b := Backlog{Kind: countersign.EffectSubject, Name: k.Kind, Waiting: k.Owners, Since: k.Since, Stuck: k.Parked}
		if k.Error != "" {
			b.Note = fmt.Sprintf("%s is tried again: %s", countersign.NewSubject(countersign.EffectSubject, k.FailingOwner, k.FailingEffect), k.Error)
		}
		all = append(all, b)
	}
	return all, err
}

func observerBacklogs(ctx context.Context, db store.Backend) (all []Backlog, err error) {
	observers, err := db.ListObservers(ctx)
	if err != nil {
		return nil, err
	}
	for _, o := range observers {
		if o.Lag == 0 && o.Retrying+o.Quarantined == 0 {
			continue
		}
		q := o.Key.Sequence
		b := Backlog{Kind: countersign.PartitionSubject, Name: strings.Join([]string{q.Namespace.EventStore, q.Namespace.Name, q.Name, o.Key.Name}, "/"), Waiting: int(min(o.Lag, 1<<31-1)), Stuck: o.Quarantined}
		if o.Lag > 0 {
			if b.Since, err = firstWaiting(ctx, db, o.Key); err != nil {
				return nil, err
			}
			if o.Holder == "" {
				b.Note = "no runner holds it"
			}
		}
		if o.Retrying > 0 {
			b.Note = strings.TrimPrefix(b.Note+"; "+plural(o.Retrying, "partition")+map[bool]string{true: " is", false: " are"}[o.Retrying == 1]+" tried again", "; ")
		}
		all = append(all, b)
	}
	return all, nil
}

// firstWaiting returns the time of the first event that an observer has not handled. Reading the feed of all owners writes, so it is left
// out.
func firstWaiting(ctx context.Context, db store.Backend, key eventlog.ObserverKey) (time.Time, error) {
	if key.Sequence == projection.Feed() {
		return time.Time{}, nil
	}
	state, err := db.ReadObserver(ctx, key)
	if err != nil {
		return time.Time{}, err
	}
	page, err := db.ReadEvents(ctx, eventlog.ReadEvents{Sequence: key.Sequence, From: state.Next, Limit: 1})
	if err != nil || len(page.Events) == 0 {
		return time.Time{}, err
	}
	return page.Events[0].Occurred, nil
}

func deliveryBacklogs(ctx context.Context, db store.Backend) ([]Backlog, error) {
	counts, err := db.CountEvidence(ctx)
	if err != nil || len(counts) == 0 {
		return nil, err
	}
	b := Backlog{Kind: countersign.DeliverySubject, Name: "deliveries", Waiting: counts[ack.EffectConfirmed], Stuck: counts[ack.EffectIndeterminate]}
	var notes []string
	if b.Waiting > 0 {
		notes = append(notes, plural(b.Waiting, "effect")+" confirmed, and not acknowledged yet")
	}
	if n := counts[ack.TerminalFailure]; n > 0 {
		notes = append(notes, fmt.Sprintf("%d were given up", n))
	}
	b.Note = strings.Join(notes, "; ")
	return []Backlog{b}, nil
}

func erasureBacklogs(ctx context.Context, db store.Backend) (all []Backlog, err error) {
	lister, ok := db.(retention.Erasures)
	if !ok {
		return nil, nil
	}
	erasures, err := lister.ListErasures(ctx)
	for _, e := range erasures {
		name := countersign.NewSubject(countersign.OwnerSubject, e.Owner)
		if e.Owner == "" {
			name = countersign.NewSubject("namespace", e.Namespace.EventStore, e.Namespace.Name)
		}
		all = append(all, Backlog{Kind: "erasure", Name: string(name), Waiting: 1, Since: e.Since, Note: "if it was interrupted, prune finishes it"})
	}
	return all, err
}
