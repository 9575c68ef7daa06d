package storetest

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/occurrence"
)

var snapshotCases = []Case{
	{Group: "queues", Name: "snapshot_shows_what_can_be_claimed", Needs: []Need{NeedQueues}, Run: observeClaimable},
	{Group: "queues", Name: "snapshot_of_large_jobs_shows_what_can_be_claimed", Needs: []Need{NeedQueues}, Run: observeBehindLargeJobs},
}

// A hiddenJob is a queue in which only the job "wanted" of trigger "b" can be claimed, and many others come first in a list.
type hiddenJob struct {
	behind string
	fill   func(s *session)
}

// crowd is more jobs than the snapshots of observeClaimable have room for.
const crowd = 12

var hiddenJobs = []hiddenJob{
	{"running jobs", func(s *session) {
		s.recordCrowd("b", func(*occurrence.Record) {})
		s.claimCrowd("b", crowd, time.Minute)
		s.recordWanted(func(*occurrence.Record) {})
	}},
	{"the backlog of a paused trigger", func(s *session) {
		s.recordCrowd("a", func(*occurrence.Record) {})
		s.setUp(occurrence.ConfigureTrigger{Scope: work1, Trigger: "a", Pause: true, Operator: "ann"})
		s.recordWanted(func(*occurrence.Record) {})
	}},
	{"the backlog of a full trigger", func(s *session) {
		s.setUp(occurrence.ConfigureTrigger{Scope: work1, Trigger: "a", LiveLeases: 2})
		s.recordCrowd("a", func(*occurrence.Record) {})
		s.claimCrowd("a", 2, time.Minute)
		s.recordWanted(func(*occurrence.Record) {})
	}},
	{"the backlog of an order key whose first job runs", func(s *session) {
		s.recordCrowd("b", func(r *occurrence.Record) { r.OrderKey = "key" })
		s.claimCrowd("b", 1, time.Minute)
		s.recordWanted(func(*occurrence.Record) {})
	}},
	{"delayed jobs that are due and wait for their order key", func(s *session) {
		s.recordCrowd("b", func(r *occurrence.Record) {
			r.OrderKey = "key"
			r.NotBefore = s.model.now().Add(time.Second)
			if r.IdempotencyID == "0" {
				r.NotBefore = s.model.now().Add(time.Hour)
			}
		})
		s.recordWanted(func(r *occurrence.Record) { r.NotBefore = s.model.now().Add(time.Minute) })
		s.db.clock.pass(2 * time.Minute)
	}},
	{"the ended leases of a paused trigger", func(s *session) {
		s.recordCrowd("a", func(*occurrence.Record) {})
		s.claimCrowd("a", crowd, time.Second)
		s.setUp(occurrence.ConfigureTrigger{Scope: work1, Trigger: "a", Pause: true, Operator: "ann"})
		s.recordWanted(func(*occurrence.Record) {})
		s.claimCrowd("b", 1, time.Minute)
		s.db.clock.pass(2 * time.Minute)
	}},
	{"ended leases without another attempt", func(s *session) {
		s.setUp(occurrence.ConfigureTrigger{Scope: work1, Trigger: "b", AttemptLimit: 1})
		s.recordCrowd("b", func(*occurrence.Record) {})
		s.claimCrowd("b", crowd, time.Second)
		s.recordWanted(func(*occurrence.Record) {})
		s.db.clock.pass(time.Minute)
	}},
}

// newObservedQueue returns a session whose triggers "a" and "b" have room for many leases.
func newObservedQueue(t T, h Harness) *session {
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("a"), anyPayload("b")))
	for _, trigger := range []string{"a", "b"} {
		s.setUp(occurrence.ConfigureTrigger{Scope: work1, Trigger: trigger, LiveLeases: 100})
	}
	return s
}

func (s *session) recordCrowd(trigger string, edit func(*occurrence.Record)) {
	s.Helper()
	jobs := workOf(work1, trigger)
	for i := range crowd {
		jobs.Records = append(jobs.Records, workOf(work1, trigger, fmt.Sprint(i)).Records...)
		edit(&jobs.Records[i])
	}
	s.send(accepted, jobs)
}

func (s *session) recordWanted(edit func(*occurrence.Record)) {
	s.Helper()
	job := workOf(work1, "b", "wanted")
	edit(&job.Records[0])
	s.send(accepted, job)
}

func (s *session) claimCrowd(trigger string, jobs int, lease time.Duration) {
	s.Helper()
	for range jobs { // one at a time, because a claim can end early at a limit of bytes
		s.send(accepted, occurrence.ClaimOccurrences{Scope: work1, Worker: "w", Triggers: []string{trigger}, Max: 1, Lease: lease})
	}
}

// mustObserve fails unless the first snapshot is well formed, and has the jobs with these idempotency ids. It returns its length.
func (s *session) mustObserve(limit int, behind string, want ...string) int {
	s.Helper()
	for seen, err := range s.store.ObserveOccurrences(s.Context(), occurrence.ObserveOccurrences{Scope: work1, Limit: limit}) {
		if err != nil {
			s.Fatalf("observe: %v", err)
		}
		var ids []string
		isShown := map[string]bool{}
		for i, o := range seen.Occurrences {
			ids = append(ids, o.IdempotencyID)
			isAfterWaiting := i > 0 && seen.Occurrences[i-1].State == occurrence.Waiting
			if isShown[o.ID] || (isAfterWaiting && o.State == occurrence.InProgress) {
				s.Fatalf("behind %s: the last of the jobs %q is there twice, or runs and follows one that waits", behind, ids)
			}
			isShown[o.ID] = true
		}
		for _, id := range want {
			if !slices.Contains(ids, id) {
				s.Fatalf("behind %s: job %q can be claimed, but a snapshot with the limit %d has only %q", behind, id, limit, ids)
			}
		}
		return len(ids)
	}
	s.Fatalf("behind %s: there is no snapshot", behind)
	return 0
}

// observeClaimable hides the only job that can be claimed in each possible way.
func observeClaimable(t T, h Harness) {
	for _, hidden := range hiddenJobs {
		s := newObservedQueue(t, h)
		hidden.fill(s)
		for _, limit := range []int{1, 2, crowd - 1, crowd + 1} {
			if shown := s.mustObserve(limit, hidden.behind, "wanted"); shown != limit {
				t.Fatalf("behind %s: a snapshot with the limit %d has %d of %d jobs", hidden.behind, limit, shown, crowd+1)
			}
		}
	}

	s := newObservedQueue(t, h)
	s.recordCrowd("a", func(*occurrence.Record) {})
	s.recordWanted(func(*occurrence.Record) {})
	s.mustObserve(2, "the backlog of another worker's trigger", "0", "wanted")
}

// observeBehindLargeJobs hides it behind more bytes than a page has.
func observeBehindLargeJobs(t T, h Harness) {
	s := newObservedQueue(t, h)
	s.setUp(occurrence.ConfigureTrigger{Scope: work1, Trigger: "a", Pause: true, Operator: "ann"})
	for i := range occurrence.MaxPageBytes / occurrence.MaxPayloadBytes {
		job := workOf(work1, "a", fmt.Sprint(i))
		job.Records[0].Payload = []byte(`"` + strings.Repeat("x", occurrence.MaxPayloadBytes-len(`""`)) + `"`)
		s.send(accepted, job)
	}
	s.recordWanted(func(*occurrence.Record) {})
	s.mustObserve(occurrence.DefaultPageLimit, "large jobs", "wanted")
}
