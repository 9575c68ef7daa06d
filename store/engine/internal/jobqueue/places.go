package jobqueue

import (
	"cmp"

	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// These queries find the places of jobs: their queues and numbers.
var (
	PlaceByID   = table.NewQuery(schema.IDTable, "queue_key occurrence_id", "", table.Show("queue_key occurrence_id number"))
	PlacesAfter = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at number", table.Show("queue_key number trigger_id phase at"))
)

// PlacesOf returns the look-ups for the jobs that some ids belong to.
func PlacesOf(ids []schema.IDRow) []schema.OccurrenceRow {
	places := make([]schema.OccurrenceRow, len(ids))
	for i, row := range ids {
		places[i] = schema.OccurrenceRowAt(row.Queue, row.Number)
	}
	return places
}

// CompareRecording orders the jobs of all queues. Unlike the due index, it does not change when a job is tried again.
func CompareRecording(a, b schema.OccurrenceRow) int {
	return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.Queue, b.Queue))
}
