package session

import (
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/storetest/internal/sample"
)

// CommitEffects commits effects for a new owner. The kind of an effect is the part of its id before a colon.
func (s *Session) CommitEffects(owner string, ids ...string) {
	s.Helper()
	c := durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(sample.PayloadOf("event"))}
	for _, id := range ids {
		kind, _, _ := strings.Cut(id, ":")
		c.Effects = append(c.Effects, durable.Intent{ID: id, Kind: kind, Payload: sample.PayloadOf(id)})
	}
	if _, err := s.Store.CommitOwner(s.Context(), c); err != nil {
		s.Fatalf("commit: %v", err)
	}
}

// MustSchedule sets a schedule with all defaults: it has no scope, no payload and no registered trigger.
func (s *Session) MustSchedule(one occurrence.Schedule) {
	s.Helper()
	if err := s.Store.SetSchedule(s.Context(), occurrence.SetSchedule{Schedule: one}); err != nil {
		s.Fatalf("set schedule %s: %v", one.ID, err)
	}
}

// TickAfter lets time pass, and checks that no schedule is overdue after a look.
func (s *Session) TickAfter(d time.Duration) {
	s.Helper()
	s.DB.Clock.Pass(d)
	if _, err := s.Store.TickSchedules(s.Context(), countersign.DefaultScope()); err != nil {
		s.Fatalf("tick: %v", err)
	}
	all, err := s.Store.ListSchedules(s.Context(), countersign.DefaultScope())
	if err != nil || len(all) == 0 {
		s.Fatalf("list schedules: %v, %v", all, err)
	}
	for _, one := range all {
		next, err := one.Next()
		if err != nil || !next.After(s.DB.Clock.Now()) {
			s.Fatalf("schedule %s still waits for its tick at %v; %v", one.ID, next, err)
		}
	}
}

// Prune deletes old records, and returns what it has deleted.
func (s *Session) Prune(p retention.Policy) retention.Pruned {
	s.Helper()
	pruned, err := retention.PruneAll(s.Context(), s.Store.Backend.(retention.Store), p, nil)
	if err != nil {
		s.Fatalf("prune: %v", err)
	}
	return pruned
}

// AllEvidence returns all records, in the order of their keys.
func AllEvidence(on *Session) ([]ack.Record, error) {
	var all []ack.Record
	for req := (ack.ListEvidence{Limit: 3}); ; {
		page, err := on.Store.ListEvidence(on.Context(), req)
		all = append(all, page.Records...)
		if req.After = page.Next; err != nil || req.After == "" {
			return all, err
		}
	}
}
