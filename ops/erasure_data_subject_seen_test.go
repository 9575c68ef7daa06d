package ops_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func (s *subjectShop) preview(subject string) ops.DataSubjectErasure {
	s.Helper()
	outcome, err := ops.EraseDataSubject(s.Context(), s.db, ops.Decision{DryRun: true}, subject, nil)
	require.NoError(s, err)
	return outcome
}

func (s *subjectShop) eraseSeen(seen string, progress func(int) bool) (ops.DataSubjectErasure, error) {
	return ops.EraseDataSubject(s.Context(), s.db, ops.Decision{Operator: "ann", Reason: "request 17", Seen: seen}, "ada", progress)
}

// startCharge starts a flow of Ada whose call fails with an error.
func (s *subjectShop) startCharge(failure error) {
	checkout := flow.Define[string, string]("checkout", flow.Options{})
	checkout.Handle(s.worker, func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "charge", func(context.Context, string) (string, error) { return "", failure }, nil)
	})
	_, err := checkout.Start(s.ofAda, s.db, "1", &occurrence.RecordOptions{ID: "1"})
	require.NoError(s, err)
}

func (s *subjectShop) runDue() {
	_, err := s.worker.RunDue(s.Context())
	require.NoError(s, err)
}

func TestErasureRefusesTheTokenOfOtherRecords(t *testing.T) {
	s := newSubjectShop(t)
	s.record(s.ofAda, "seen", inAWeek)
	seen := s.preview("ada").Seen
	s.record(s.ofAda, "later", inAWeek)
	for _, token := range []string{seen, s.preview("bea").Seen, "nonsense"} {
		outcome, err := s.eraseSeen(token, nil)
		require.ErrorAs(t, err, new(*ops.ChangedError))
		assert.Zero(t, outcome.Erased)
	}
	assert.Zero(t, s.countRows("acts"))
	assert.ElementsMatch(t, []string{"seen", "later"}, s.workAfter(inAWeek.Delay))
}

func TestFailedCallChangesNoToken(t *testing.T) {
	s := newSubjectShop(t)
	s.startCharge(errors.New("the bank has not answered"))
	seen := s.preview("ada").Seen
	s.runDue()
	preview := s.preview("ada")
	assert.Equal(t, 1, preview.Erased.Errors)
	assert.Equal(t, seen, preview.Seen)
}

func TestErasureWithATokenSparesWhatComesWhileItRuns(t *testing.T) {
	s := newSubjectShop(t)
	s.record(s.ofAda, "seen", inAWeek)
	outcome, err := s.eraseSeen(s.preview("ada").Seen, func(int) bool {
		s.record(s.ofAda, "later", occurrence.RecordOptions{ID: "later"})
		return true
	})
	require.NoError(t, err)
	assert.Equal(t, ops.DataSubjectRecords{Jobs: 1, UnfinishedJobs: 1}, outcome.Erased)
	assert.False(t, outcome.IsComplete)
	require.Len(t, outcome.Remains, 1)
	assert.Contains(t, outcome.Remains[0].Obstacle, "after the preview")

	_, err = s.eraseSeen(outcome.Seen, nil)
	require.ErrorIs(t, err, countersign.ErrConflict, "nobody has confirmed the later job")
	assert.Equal(t, []string{"later"}, s.workAfter(inAWeek.Delay))
}

func TestStoppedErasureContinuesWithTheTokenOfItsResult(t *testing.T) {
	s := newSubjectShop(t)
	for i := range 3 {
		s.record(s.ofAda, fmt.Sprint(i), occurrence.RecordOptions{Delay: time.Hour})
	}
	outcome, erased := s.preview("ada"), 0
	for range 5 { // one stops the jobs, three erase them, and one finds nothing
		var err error
		outcome, err = s.eraseSeen(outcome.Seen, func(int) bool { return false })
		require.NoError(t, err)
		erased += outcome.Erased.Jobs
	}
	assert.True(t, outcome.IsComplete)
	assert.Equal(t, 3, erased)
}

func TestErasureCountsTheErrorOfADeclinedCall(t *testing.T) {
	s := newSubjectShop(t)
	s.startCharge(fmt.Errorf("card of ada: %w", errCardOfSubject))
	s.runDue()
	want := ops.DataSubjectRecords{Jobs: 1, Errors: 1}
	assert.Equal(t, want, s.preview("ada").Erased)
	assert.Equal(t, want, s.erase(t.Context(), "ada").Erased)
}

var errCardOfSubject = flow.NewError("card-of-subject-declined")
