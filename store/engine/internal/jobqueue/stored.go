package jobqueue

import (
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A StoredJob is both rows of a job.
type StoredJob struct {
	ID  schema.IDRow
	Row schema.OccurrenceRow
}

// IsErased reports whether an erasure has written the rows. Release 1c69713 leaves the unique key, and 1d212f7b the limit key.
func (j StoredJob) IsErased() bool {
	return j.ID.Sum == [32]byte{} && j.Row.UniqueKey == "" && j.Row.LimitKey == ""
}

// ErasedID returns the row of the id without the hash, from which a short payload could be guessed.
func (j StoredJob) ErasedID() schema.IDRow {
	j.ID.Sum = [32]byte{}
	return j.ID
}
