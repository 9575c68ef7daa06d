package differential

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/require"
)

// runInOrder claims and completes the due jobs of a kind one by one, and returns their payloads.
func (s *jobStore) runInOrder(job *occurrence.Job[string]) (payloads []string) {
	s.Helper()
	for {
		claimed, err := s.db.ClaimOccurrences(s.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Triggers: []string{job.Trigger()}})
		require.NoError(s, err)
		if len(claimed) == 0 {
			return payloads
		}
		text := string(claimed[0].Payload)
		payloads = append(payloads, text[1:len(text)-1])
		_, err = s.db.CompleteOccurrence(s.Context(), occurrence.CompleteOccurrence{Scope: countersign.DefaultScope(), Lease: claimed[0].Lease})
		require.NoError(s, err)
	}
}

func TestReplacementKeepsThePlaceOfItsJob(t *testing.T) {
	onMemory(t, replaceInTheQueue, replaceInAnOrder, replaceForLater)
}

func replaceInTheQueue(s *jobStore) {
	job := occurrence.Define[string]("index", occurrence.JobOptions{})
	s.record(job, "first", occurrence.RecordOptions{})
	replaced := s.record(job, "a", occurrence.RecordOptions{UniqueKey: "a"})
	s.record(job, "b", occurrence.RecordOptions{UniqueKey: "b"})
	s.record(job, "last", occurrence.RecordOptions{})
	due := s.read(replaced).DueAt
	s.advance(time.Minute)

	replacement := s.record(job, "a0", occurrence.RecordOptions{UniqueKey: "a", Replace: true, ID: "own"})
	require.Equal(s, occurrence.Cancelled, s.read(replaced).State)
	require.Equal(s, due, s.read(replacement).DueAt, "it has waited as long as its work")
	var records []occurrence.Record
	for _, name := range []string{"b1", "c1", "a1", "d1", "c2", "a2", "b2"} {
		records = append(records, occurrence.Record{Trigger: job.Trigger(), IdempotencyID: name, Payload: fmt.Appendf(nil, "%q", name), UniqueKey: name[:1], Replace: true})
	}
	require.NoError(s, store.Atomically(s.Context(), s.db, func(ctx context.Context, tx store.Backend) error {
		_, err := occurrence.NewClient(tx, countersign.DefaultScope()).RecordAll(ctx, records...)
		return err
	}))
	s.verify()
	require.Equal(s, []string{"first", "a2", "b2", "last", "c2", "d1"}, s.runInOrder(job))
}

func replaceInAnOrder(s *jobStore) {
	job := occurrence.Define[string]("ordered", occurrence.JobOptions{})
	s.record(job, "", occurrence.RecordOptions{OrderKey: "k", UniqueKey: "head", Delay: time.Hour})
	s.record(job, "", occurrence.RecordOptions{UniqueKey: "moved"})
	for _, name := range []string{"a", "b", "c", "d"} {
		s.record(job, name, occurrence.RecordOptions{OrderKey: "k", UniqueKey: name})
	}
	s.record(job, "b2", occurrence.RecordOptions{OrderKey: "k", UniqueKey: "b", Replace: true})
	s.record(job, "moved", occurrence.RecordOptions{OrderKey: "k", UniqueKey: "moved", Replace: true})
	s.record(job, "head", occurrence.RecordOptions{OrderKey: "k", UniqueKey: "head", Replace: true})
	s.verify()
	require.Equal(s, []string{"head", "a", "b2", "c", "d", "moved"}, s.runInOrder(job))
}

func replaceForLater(s *jobStore) {
	job := occurrence.Define[string]("debounced", occurrence.JobOptions{})
	s.record(job, "", occurrence.RecordOptions{UniqueKey: "debounced"})
	s.record(job, "", occurrence.RecordOptions{UniqueKey: "not due", Delay: time.Hour})
	s.record(job, "other", occurrence.RecordOptions{})
	s.record(job, "debounced", occurrence.RecordOptions{UniqueKey: "debounced", Replace: true, Delay: time.Second})
	s.record(job, "not due", occurrence.RecordOptions{UniqueKey: "not due", Replace: true})
	s.advance(time.Second)
	require.Equal(s, []string{"other", "debounced", "not due"}, s.runInOrder(job))
}

func TestReplacementsNeverPassAnEarlierJob(t *testing.T) {
	s := newJobStore(t, countersigntest.Memory(t))
	job := occurrence.Define[string]("index", occurrence.JobOptions{})
	s.record(job, "first", occurrence.RecordOptions{})
	s.record(job, "", occurrence.RecordOptions{UniqueKey: "k"})
	s.record(job, "second", occurrence.RecordOptions{})
	for batch := range 9 { // more than there is room for
		records := make([]occurrence.Record, 1000)
		for i := range records {
			records[i] = occurrence.Record{Trigger: job.Trigger(), IdempotencyID: fmt.Sprint(batch, "/", i), Payload: []byte(`"busy"`), UniqueKey: "k", Replace: true}
		}
		_, err := occurrence.NewClient(s.db, countersign.DefaultScope()).RecordAll(t.Context(), records...)
		require.NoError(t, err)
	}
	require.Equal(t, []string{"first", "second", "busy"}, s.runInOrder(job))
}
