package jobs

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

var snapshotCases = []suite.Case{
	{Group: "queues", Name: "snapshot_shows_what_can_be_claimed", Needs: []suite.Need{suite.NeedQueues}, Run: observeClaimable},
	{Group: "queues", Name: "snapshot_of_large_jobs_shows_what_can_be_claimed", Needs: []suite.Need{suite.NeedQueues}, Run: observeBehindLargeJobs},
}

// A hiddenJob is a queue in which only the job "wanted" of trigger "b" can be claimed, and many others come first in a list.
type hiddenJob struct {
	behind string
	fill   func(s *session.Session)
}

// crowd is more jobs than the snapshots of observeClaimable have room for.
const crowd = 12

var hiddenJobs = []hiddenJob{
	{"running jobs", func(s *session.Session) {
		recordCrowd(s, "b", func(*occurrence.Record) {})
		claimCrowd(s, "b", crowd, time.Minute)
		recordWanted(s, func(*occurrence.Record) {})
	}},
	{"the backlog of a paused trigger", func(s *session.Session) {
		recordCrowd(s, "a", func(*occurrence.Record) {})
		s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", Pause: true, Operator: "ann"})
		recordWanted(s, func(*occurrence.Record) {})
	}},
	{"the backlog of a full trigger", func(s *session.Session) {
		s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", LiveLeases: 2})
		recordCrowd(s, "a", func(*occurrence.Record) {})
		claimCrowd(s, "a", 2, time.Minute)
		recordWanted(s, func(*occurrence.Record) {})
	}},
	{"the ended leases of a paused trigger", func(s *session.Session) {
		recordCrowd(s, "a", func(*occurrence.Record) {})
		claimCrowd(s, "a", crowd, time.Second)
		s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", Pause: true, Operator: "ann"})
		recordWanted(s, func(*occurrence.Record) {})
		claimCrowd(s, "b", 1, time.Minute)
		s.DB.Clock.Pass(2 * time.Minute)
	}},
	{"ended leases without another attempt", func(s *session.Session) {
		s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "b", AttemptLimit: 1})
		recordCrowd(s, "b", func(*occurrence.Record) {})
		claimCrowd(s, "b", crowd, time.Second)
		recordWanted(s, func(*occurrence.Record) {})
		s.DB.Clock.Pass(time.Minute)
	}},
}

// hiddenByOrderKeys are for a queue with order keys.
var hiddenByOrderKeys = []hiddenJob{
	{"the backlog of an order key whose first job runs", func(s *session.Session) {
		recordCrowd(s, "b", func(r *occurrence.Record) { r.OrderKey = "key" })
		claimCrowd(s, "b", 1, time.Minute)
		recordWanted(s, func(*occurrence.Record) {})
	}},
	{"delayed jobs that are due and wait for their order key", func(s *session.Session) {
		recordCrowd(s, "b", func(r *occurrence.Record) {
			r.OrderKey = "key"
			r.NotBefore = s.Model.Now().Add(time.Second)
			if r.IdempotencyID == "0" {
				r.NotBefore = s.Model.Now().Add(time.Hour)
			}
		})
		recordWanted(s, func(r *occurrence.Record) { r.NotBefore = s.Model.Now().Add(time.Minute) })
		s.DB.Clock.Pass(2 * time.Minute)
	}},
}

// newObservedQueue returns a session whose triggers "a" and "b" have room for many leases.
func newObservedQueue(t suite.T, h suite.Harness) *session.Session {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a"), sample.AnyPayload("b")))
	for _, trigger := range []string{"a", "b"} {
		s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: trigger, LiveLeases: 100})
	}
	return s
}

func recordCrowd(s *session.Session, trigger string, edit func(*occurrence.Record)) {
	s.Helper()
	jobs := sample.WorkOf(sample.Queue, trigger)
	for i := range crowd {
		jobs.Records = append(jobs.Records, sample.WorkOf(sample.Queue, trigger, fmt.Sprint(i)).Records...)
		edit(&jobs.Records[i])
	}
	s.Send(model.Accepted, jobs)
}

func recordWanted(s *session.Session, edit func(*occurrence.Record)) {
	s.Helper()
	job := sample.WorkOf(sample.Queue, "b", "wanted")
	edit(&job.Records[0])
	s.Send(model.Accepted, job)
}

func claimCrowd(s *session.Session, trigger string, jobs int, lease time.Duration) {
	s.Helper()
	for range jobs { // one at a time, because a claim can end early at a limit of bytes
		s.Send(model.Accepted, occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Triggers: []string{trigger}, Max: 1, Lease: lease})
	}
}

// mustObserve fails unless the first snapshot is well formed, and has the jobs with these idempotency ids. It returns its length.
func mustObserve(s *session.Session, limit int, behind string, want ...string) int {
	s.Helper()
	for seen, err := range s.Store.ObserveOccurrences(s.Context(), occurrence.ObserveOccurrences{Scope: sample.Queue, Limit: limit}) {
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
func observeClaimable(t suite.T, h suite.Harness) {
	all := slices.Concat(hiddenJobs, hiddenByOrderKeys)
	if !h.HasFeature(rules.OrderKeys) {
		h.Omit(t, suite.NeedOrderKeys)
		all = hiddenJobs
	}
	for _, hidden := range all {
		s := newObservedQueue(t, h)
		hidden.fill(s)
		for _, limit := range []int{1, 2, crowd - 1, crowd + 1} {
			if shown := mustObserve(s, limit, hidden.behind, "wanted"); shown != limit {
				t.Fatalf("behind %s: a snapshot with the limit %d has %d of %d jobs", hidden.behind, limit, shown, crowd+1)
			}
		}
	}

	s := newObservedQueue(t, h)
	recordCrowd(s, "a", func(*occurrence.Record) {})
	recordWanted(s, func(*occurrence.Record) {})
	mustObserve(s, 2, "the backlog of another worker's trigger", "0", "wanted")
}

// observeBehindLargeJobs hides it behind more bytes than a page has.
func observeBehindLargeJobs(t suite.T, h suite.Harness) {
	s := newObservedQueue(t, h)
	s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", Pause: true, Operator: "ann"})
	for i := range occurrence.MaxPageBytes / occurrence.MaxPayloadBytes {
		job := sample.WorkOf(sample.Queue, "a", fmt.Sprint(i))
		job.Records[0].Payload = []byte(`"` + strings.Repeat("x", occurrence.MaxPayloadBytes-len(`""`)) + `"`)
		s.Send(model.Accepted, job)
	}
	recordWanted(s, func(*occurrence.Record) {})
	mustObserve(s, occurrence.DefaultPageLimit, "large jobs", "wanted")
}
