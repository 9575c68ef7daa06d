package values

import (
	"fmt"
	"strings"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/trigger"
)

// These are the parts of the value cases about triggers and jobs.

// newJobs registers the trigger "a", and returns a request that records a job for each id.
func newJobs(s *session.Session, ids ...string) occurrence.RecordOccurrences {
	s.Helper()
	s.Exchange(sample.RegisterTriggers(sample.AnyPayload("a")))
	jobs := occurrence.RecordOccurrences{Scope: sample.Queue}
	for i, id := range ids {
		jobs.Records = append(jobs.Records, occurrence.Record{Trigger: "a", IdempotencyID: id, Payload: fmt.Append(nil, i)})
	}
	return jobs
}

func sendTriggerNames(s *session.Session, names []string) {
	s.Helper()
	req := sample.RegisterTriggers()
	for _, name := range names {
		req.Triggers = append(req.Triggers, sample.AnyPayload(name))
	}
	s.Send(model.Accepted, req)
}

// sendJobNames also claims the jobs. Their order keys differ, so none waits for another.
func sendJobNames(s *session.Session, names []string) {
	s.Helper()
	jobs := newJobs(s, names...)
	for i, name := range names {
		jobs.Records[i].OrderKey = name
	}
	s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", LiveLeases: len(names)})
	s.Send(model.Accepted, s.Met.FitAll(jobs))
	s.Send(model.Accepted, occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: names[0], Max: len(names)})
}

func sendJobContents(s *session.Session) {
	s.Helper()
	jobs := newJobs(s, sample.Numbered("job", len(oddJSON))...)
	for i, content := range oddJSON {
		jobs.Records[i].Payload = []byte(content)
	}
	s.Send(model.Accepted, jobs)
}

func sendJobNumbers(s *session.Session) {
	s.Helper()
	jobs := newJobs(s, sample.Numbered("job", len(oddTimes))...)
	for i, at := range oddTimes {
		jobs.Records[i].NotBefore = at
		jobs.Records[i].Priority = []int{occurrence.MaxPriority, -occurrence.MaxPriority}[i%2]
	}
	s.Send(model.Accepted, jobs)
}

func sendLargestTrigger(s *session.Session) {
	s.Helper()
	schema := `{"description":"` + sample.RandomLetters(over16Bits) + `"}`
	largest := trigger.Trigger{ID: "largest", Name: sample.LongText("name", trigger.MaxNameBytes), Schema: []byte(schema)}
	s.Send(model.Accepted, sample.RegisterTriggers(largest))
}

func sendLargestJobs(s *session.Session, both func(at, above any)) {
	s.Helper()
	sized := func(size int) occurrence.RecordOccurrences {
		jobs := newJobs(s, fmt.Sprint(size))
		jobs.Records[0].Payload = []byte(`"` + strings.Repeat("x", size-2) + `"`)
		return jobs
	}
	both(sized(occurrence.MaxPayloadBytes), sized(occurrence.MaxPayloadBytes+1))
}
