package storetest

import (
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
)

// commitOf commits effects for a new owner. The kind of an effect is the part of its id before a colon.
func (s *session) commitOf(owner string, ids ...string) {
	s.Helper()
	c := durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payloadOf("event"))}
	for _, id := range ids {
		kind, _, _ := strings.Cut(id, ":")
		c.Effects = append(c.Effects, durable.Intent{ID: id, Kind: kind, Payload: payloadOf(id)})
	}
	if _, err := s.store.CommitOwner(s.Context(), c); err != nil {
		s.Fatalf("commit: %v", err)
	}
}

// mustSchedule sets a schedule with all defaults: it has no scope, no payload and no registered trigger.
func (s *session) mustSchedule(one occurrence.Schedule) {
	s.Helper()
	if err := s.store.SetSchedule(s.Context(), occurrence.SetSchedule{Schedule: one}); err != nil {
		s.Fatalf("set schedule %s: %v", one.ID, err)
	}
}

// tickAfter lets time pass, and checks that no schedule is overdue after a look.
func (s *session) tickAfter(d time.Duration) {
	s.Helper()
	s.db.clock.pass(d)
	if _, err := s.store.TickSchedules(s.Context(), countersign.DefaultScope()); err != nil {
		s.Fatalf("tick: %v", err)
	}
	all, err := s.store.ListSchedules(s.Context(), countersign.DefaultScope())
	if err != nil || len(all) == 0 {
		s.Fatalf("list schedules: %v, %v", all, err)
	}
	for _, one := range all {
		next, err := one.Next()
		if err != nil || !next.After(s.db.clock.Now()) {
			s.Fatalf("schedule %s still waits for its tick at %v; %v", one.ID, next, err)
		}
	}
}

// prune deletes old records, and returns what it has deleted.
func (s *session) prune(p retention.Policy) retention.Pruned {
	s.Helper()
	pruned, err := retention.PruneAll(s.Context(), s.store.backend.(retention.Store), p, nil)
	if err != nil {
		s.Fatalf("prune: %v", err)
	}
	return pruned
}

// allEvidence returns all records, in the order of their keys.
func allEvidence(on *session) ([]ack.Record, error) {
	var all []ack.Record
	for req := (ack.ListEvidence{Limit: 3}); ; {
		page, err := on.store.ListEvidence(on.Context(), req)
		all = append(all, page.Records...)
		if req.After = page.Next; err != nil || req.After == "" {
			return all, err
		}
	}
}
