package storetest

import (
	"fmt"
	"strings"

	"github.com/countersign/countersign/occurrence"
)

// These are the parts of the value cases about triggers and jobs.

// newJobs registers the trigger "a", and returns a request that records a job for each id.
func (s *session) newJobs(ids ...string) occurrence.RecordOccurrences {
	s.Helper()
	s.exchange(registerTriggers(anyPayload("a")))
	jobs := occurrence.RecordOccurrences{Scope: work1}
	for i, id := range ids {
		jobs.Records = append(jobs.Records, occurrence.Record{Trigger: "a", IdempotencyID: id, Payload: fmt.Append(nil, i)})
	}
	return jobs
}

func (s *session) sendTriggerNames(names []string) {
	s.Helper()
	req := registerTriggers()
	for _, name := range names {
		req.Triggers = append(req.Triggers, anyPayload(name))
	}
	s.send(accepted, req)
}

// sendJobNames also claims the jobs. Their order keys differ, so none waits for another.
func (s *session) sendJobNames(names []string) {
	s.Helper()
	jobs := s.newJobs(names...)
	for i, name := range names {
		jobs.Records[i].OrderKey = name
	}
	s.setUp(occurrence.ConfigureTrigger{Scope: work1, Trigger: "a", LiveLeases: len(names)})
	s.send(accepted, jobs)
	s.send(accepted, occurrence.ClaimOccurrences{Scope: work1, Worker: names[0], Max: len(names)})
}

func (s *session) sendJobContents() {
	s.Helper()
	jobs := s.newJobs(numbered("job", len(oddJSON))...)
	for i, content := range oddJSON {
		jobs.Records[i].Payload = []byte(content)
	}
	s.send(accepted, jobs)
}

func (s *session) sendJobNumbers() {
	s.Helper()
	jobs := s.newJobs(numbered("job", len(oddTimes))...)
	for i, at := range oddTimes {
		jobs.Records[i].NotBefore = at
		jobs.Records[i].Priority = []int{occurrence.MaxPriority, -occurrence.MaxPriority}[i%2]
	}
	s.send(accepted, jobs)
}

func (s *session) sendLargestJobs(both func(at, above any)) {
	s.Helper()
	sized := func(size int) occurrence.RecordOccurrences {
		jobs := s.newJobs(fmt.Sprint(size))
		jobs.Records[0].Payload = []byte(`"` + strings.Repeat("x", size-2) + `"`)
		return jobs
	}
	both(sized(occurrence.MaxPayloadBytes), sized(occurrence.MaxPayloadBytes+1))
}
