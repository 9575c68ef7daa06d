package occurrence_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var debounced = occurrence.RecordOptions{UniqueKey: "k", Replace: true, Delay: time.Minute, MaxDelay: 2 * time.Minute}

func TestLongestWaitSurvivesExportAndImport(t *testing.T) {
	start := time.Date(2027, 1, 4, 12, 0, 0, 0, time.UTC)
	clock := &settableClock{start}
	from := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: clock})
	to := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: clock})
	for range 2 {
		recordReminder(t, from, 1, debounced)
		clock.now = clock.now.Add(50 * time.Second)
	}
	var exported bytes.Buffer
	require.NoError(t, storeadmin.Export(t.Context(), from.Store, &exported))
	require.NoError(t, storeadmin.Import(t.Context(), to.Store, &exported))

	last := debounced
	last.ID = "last"
	recordReminder(t, to, 2, last)
	assert.Equal(t, start.Add(debounced.MaxDelay), readReminder(t, to, "last").DueAt)
	violations, err := storeadmin.Verify(t.Context(), to.Store, nil)
	require.NoError(t, err)
	assert.Empty(t, violations)
}

func TestDebouncedFlowHasALongestWait(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	sync := flow.Define[int, int]("sync", flow.Options{})
	hint := flow.NewSignal[int]("hint")
	var inputs []int
	w := newQuietWorker(db, countersign.Scope{})
	sync.Handle(w, func(_ *flow.Run, n int) (int, error) {
		inputs = append(inputs, n)
		return n, nil
	})
	for n := range 6 {
		ref, err := sync.Start(t.Context(), db, n, &debounced)
		require.NoError(t, err)
		require.NoError(t, hint.Send(t.Context(), db, ref, n))
		test.Advance(45 * time.Second)
		countersigntest.Work(t, w)
	}
	assert.Equal(t, []int{2, 5}, inputs)
}

func TestMaxDelayNeedsReplace(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	for _, o := range []occurrence.RecordOptions{{MaxDelay: time.Hour}, {UniqueKey: "k", MaxDelay: time.Hour}, {UniqueKey: "k", Replace: true, MaxDelay: -1}, {UniqueKey: "k", Replace: true, MaxDelay: 600}} {
		_, err := reminder.Record(t.Context(), db, 1, &o)
		assert.ErrorIs(t, err, countersign.ErrMalformed)
	}
}
