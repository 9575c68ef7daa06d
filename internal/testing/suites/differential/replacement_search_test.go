package differential

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/require"
)

// To erase a customer's data, an operator follows each record to its jobs. That must lead to a replacement too, although it has the
// place and the times of an older job.
func TestCauseOfAReplacementLeadsToIt(t *testing.T) {
	onMemory(t, findReplacementsByTheirCauses)
}

func findReplacementsByTheirCauses(s *jobStore) {
	scope := countersign.DefaultScope()
	change := occurrence.Define[string]("change", occurrence.JobOptions{})
	index := occurrence.Define[string]("index", occurrence.JobOptions{})
	var changes, replacements []string
	for i := range 3 {
		s.advance(time.Hour)
		changes = append(changes, s.record(change, "", occurrence.RecordOptions{}))
		ctx := countersign.WithCause(s.Context(), countersign.NewSubject(countersign.JobSubject, changes[i]))
		recorded, err := index.Record(ctx, s.db, fmt.Sprint(i), &occurrence.RecordOptions{UniqueKey: "article", Replace: true})
		require.NoError(s, err)
		replacements = append(replacements, recorded.ID)
		s.runInOrder(change)
	}
	for i, id := range changes {
		cause := countersign.NewSubject(countersign.JobSubject, id)
		at := s.read(id).RecordedAt
		found, err := s.db.FindOccurrences(s.Context(), occurrence.FindOccurrences{Cause: cause, From: at, Until: at})
		require.NoError(s, err)
		require.Equal(s, []occurrence.ReadOccurrence{{Scope: scope, ID: replacements[i]}}, found, "change %d", i)

		found, err = s.db.FindOccurrences(s.Context(), occurrence.FindOccurrences{Cause: cause, From: at.Add(time.Microsecond), Until: at.Add(time.Hour)})
		require.NoError(s, err)
		require.Empty(s, found, "after change %d", i)

		story, err := ops.Show(s.Context(), s.db, cause, ops.ShowOptions{})
		require.NoError(s, err)
		var told []countersign.Subject
		for _, item := range story.Items {
			told = append(told, item.Subject)
		}
		require.Contains(s, told, countersign.NewSubject(countersign.JobSubject, replacements[i]), "change %d", i)

		// The search for the next replacement goes through this one.
		_, err = s.db.(occurrence.Eraser).EraseOccurrence(s.Context(), occurrence.EraseOccurrence{Scope: scope, ID: replacements[i], Operator: "ann"})
		require.NoError(s, err)
	}
}

func TestUniqueKeyFindsTheLatestReplacementFirst(t *testing.T) {
	s := newJobStore(t, countersigntest.Memory(t))
	index := occurrence.Define[string]("index", occurrence.JobOptions{})
	var want, got []countersign.Subject
	for i := range 6 {
		id := s.record(index, "", occurrence.RecordOptions{UniqueKey: "article", Replace: true})
		want = slices.Insert(want, 0, countersign.NewSubject(countersign.JobSubject, id))
		if i == 2 {
			s.runInOrder(index)
		}
	}
	items, err := ops.Find(t.Context(), s.db, "article")
	require.NoError(t, err)
	for _, item := range items {
		got = append(got, item.Subject)
	}
	require.Equal(t, want, got)
}
