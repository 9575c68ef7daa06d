package schema

import (
	"testing"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/require"
)

func TestRequeuedJobsAreOrderedByPriorityAndDueTime(t *testing.T) {
	const eighteenDigits = 999_999_999_999_999_999
	last := int64(-eighteenDigits)
	for _, priority := range []int{occurrence.MaxPriority, 17, 16, 15, 14, 1, 0, -1, -15, -16, -17, -occurrence.MaxPriority} {
		for _, due := range []time.Time{{}, time.Unix(1_800_000_000, 0), time.Unix(1_800_000_000, 33e6), time.Unix(1<<40, 0)} {
			row := OccurrenceRow{Acts: OccurrenceActs{IsRequeued: true}.encode()}
			row.Priority = priority
			row.DueAt = due
			row.SetReady("shop", false)
			require.Greater(t, row.At, last, "priority %d at %v", priority, due)
			require.Equal(t, RequeuedSection, row.Section())
			require.Equal(t, ReadyWake("shop", priority), row.Wake)
			last = row.At
		}
	}
	require.Greater(t, SlotOf(1, occurrence.MaxPriority, ""), Slot(LastRequeued))
}
