package limits

import (
	"encoding/binary"
	"time"

	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	leaseOf         = table.With(schema.OccurrenceAt, table.Show("queue_key number phase at epoch ended_at"))
	lockLeaseIfFree = table.With(jobqueue.LockOccurrence, table.SkipLocked)
)

// A Place is a lease that counts against a key.
type Place struct {
	Queue  int64
	Number uint64
	Epoch  uint64
}

func (p Place) job() jobqueue.JobKey { return jobqueue.JobKey{Queue: p.Queue, Number: p.Number} }

// heldUntil returns until when a job has the place, or zero if it has given it back. A job that is gone has the zero row. The
// time can have passed: then the lease has ended, but can be renewed.
func (p Place) heldUntil(job schema.OccurrenceRow, now time.Time) time.Time {
	isLeased := job.Phase == schema.Leased && job.Epoch == p.Epoch
	mayStillRun := job.IsStopping() && job.Epoch == p.Epoch+1 && job.At > now.UnixMicro() // the cancellation has raised the epoch
	if isLeased || mayStillRun {
		return time.UnixMicro(job.At)
	}
	return time.Time{}
}

// encodePlaces returns the column places. Each place is three varints: the differences of its queue and its number from those of
// the one before, and its epoch. It is stored format.
func encodePlaces(places []Place) (column []byte) {
	var last Place
	for _, p := range places {
		column = binary.AppendVarint(column, p.Queue-last.Queue)
		column = binary.AppendVarint(column, int64(p.Number-last.Number))
		column = binary.AppendVarint(column, int64(p.Epoch))
		last = p
	}
	return column
}

// DecodePlaces reads the column places. If it is damaged, isValid is false, and the places are those before the damage.
func DecodePlaces(column []byte) (places []Place, isValid bool) {
	var last Place
	for len(column) > 0 {
		var fields [3]int64
		for i := range fields {
			value, size := binary.Varint(column)
			if size <= 0 {
				return places, false
			}
			fields[i] = value
			column = column[size:]
		}
		last = Place{last.Queue + fields[0], last.Number + uint64(fields[1]), uint64(fields[2])}
		places = append(places, last)
	}
	return places, true
}
