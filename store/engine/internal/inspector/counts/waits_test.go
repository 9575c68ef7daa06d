package counts

import (
	"testing"
	"time"

	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/store/engine/internal/inspector/waits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/stretchr/testify/assert"
)

var noon = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

// olderRow returns a job that was recorded a day ago, has run once, and is due in a minute.
func olderRow(change func(row *schema.OccurrenceRow)) *schema.OccurrenceRow {
	row := &schema.OccurrenceRow{Phase: schema.Delayed, At: noon.Add(time.Minute).UnixMicro()}
	row.RecordedAt = noon.AddDate(0, 0, -1)
	row.DueAt = noon.Add(time.Minute)
	row.Epoch = 1
	change(row)
	return row
}

func TestOnlyStoredFactsDecideAReason(t *testing.T) {
	acts := func(text string) func(*schema.OccurrenceRow) {
		return func(row *schema.OccurrenceRow) { row.Acts = []byte(text) }
	}
	for n, c := range []struct {
		change func(*schema.OccurrenceRow)
		want   jobwait.Wait
	}{
		{func(*schema.OccurrenceRow) {}, jobwait.Scheduled},
		{func(row *schema.OccurrenceRow) { row.Failed = true }, jobwait.Retrying},
		{func(row *schema.OccurrenceRow) { row.At = noon.UnixMicro() }, jobwait.Due},
		{acts(`{"Wait":"sleeping"}`), jobwait.Sleeping},
		{acts(`{"WaitsFor":"a call that is in doubt"}`), jobwait.Scheduled},
		{acts(`{"Wait":"awaiting_signal","WaitsFor":"the children in step a"}`), jobwait.Signal},
	} {
		assert.Equal(t, c.want, waits.ReadOwnFacts(olderRow(c.change), noon).Wait(), "case %d", n)
	}
}

func TestJobThatAnOlderReleaseHasFailedIsNoOlderThanItsWork(t *testing.T) {
	since := func(change func(*schema.OccurrenceRow)) time.Time {
		row := olderRow(change)
		row.Failed = true
		row.Attempt = 1
		counts := newWaitCounts()
		counts.addUnfinished(row, noon)
		assert.Equal(t, 1, counts.failing)
		return counts.longestFailing.since
	}
	hourAgo := noon.Add(-time.Hour)
	assert.Equal(t, noon.AddDate(0, 0, -1), since(func(*schema.OccurrenceRow) {}))
	assert.Equal(t, hourAgo, since(func(row *schema.OccurrenceRow) { row.NotBefore = hourAgo }))
	assert.Equal(t, noon, since(func(row *schema.OccurrenceRow) { row.Epoch = 2 }), "it may have slept until a moment ago")
}

func TestCutCountsKeepTheRareReasons(t *testing.T) {
	counts := map[jobwait.Wait]int{jobwait.Due: 10_000, jobwait.Scheduled: 10_000, jobwait.Retrying: 4, jobwait.Held: 0}
	assert.Equal(t, map[jobwait.Wait]int{jobwait.Due: 4_998, jobwait.Scheduled: 4_998, jobwait.Retrying: 4}, cutTo(counts, 10_000))
}
