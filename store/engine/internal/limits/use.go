package limits

import (
	"context"
	"encoding/binary"
	"math"
	"math/bits"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// manyPlaces is how long the list of a key's places gets before it is checked although there is room.
const manyPlaces = 128

// A Use is the state of a key. Its places are an upper bound until they have been checked against the jobs.
type Use struct {
	Row     schema.LimitKeyRow
	Options occurrence.LimitOptions // that hold for the key

	exists    bool
	isChanged bool
	places    []Place
	ended     []Place   // whose leases have ended, so that they leave room
	firstEnd  time.Time // of the leases of the places, once they were checked
}

func newUse(limit schema.LimitRow, row schema.LimitKeyRow, exists bool) *Use {
	places, _ := DecodePlaces(row.Places) // verify reports damage
	u := &Use{Row: row, Options: row.Options(limit), exists: exists, places: places}
	// A new rate of a whole limit is not written to its keys, which can be very many. At worst, a key's last use has emptied its bucket.
	if fitted := u.bucket().Fit(row.UsedAt); !fitted.IsZero() && !row.UsedAt.IsZero() {
		u.Row.RateAt = fitted
	}
	return u
}

// ReadUses returns the uses of some stored keys of a limit, with all their places checked.
func ReadUses(ctx context.Context, db driver.Reader, limit schema.LimitRow, rows []schema.LimitKeyRow, now time.Time) ([]*Use, error) {
	uses := make([]*Use, len(rows))
	for i, row := range rows {
		uses[i] = newUse(limit, row, true)
	}
	return uses, checkPlaces(ctx, db, uses, now)
}

// Running returns how many jobs hold places.
func (u *Use) Running() int { return len(u.places) }

// PausedUntil returns the end of the key's pause, or zero if it has none now. One that was written by a clock far ahead doesn't count.
func (u *Use) PausedUntil(now time.Time) time.Time {
	until := u.Row.PausedUntil
	if !until.After(now) || clockjump.IsAhead(until.Add(-occurrence.MaxThrottle), now) {
		return time.Time{}
	}
	return until
}

func (u *Use) bucket() queuerules.Bucket {
	return queuerules.Bucket{Limit: u.Options.RateLimit, FullAt: u.Row.RateAt}
}

func (u *Use) freePlaces() int {
	if u.Options.Concurrency == 0 {
		return math.MaxInt32
	}
	return max(u.Options.Concurrency-len(u.places), 0)
}

// Room returns how many jobs can begin now.
func (u *Use) Room(now time.Time) int {
	if !u.PausedUntil(now).IsZero() {
		return 0
	}
	if u.Options.RateLimit.Count == 0 {
		return u.freePlaces()
	}
	tokens, _ := u.bucket().Tokens(now)
	return min(tokens, u.freePlaces())
}

// Wait returns how long it takes until the pause and the rate let a job begin.
func (u *Use) Wait(now time.Time) time.Duration {
	_, wait := u.bucket().Tokens(now)
	if until := u.PausedUntil(now); !until.IsZero() {
		return max(wait, until.Sub(now))
	}
	return wait
}

// UntilRoom returns after how long a key without room can have some, although no notice says so.
func (u *Use) UntilRoom(now time.Time) time.Duration {
	if wait := u.Wait(now); wait > 0 {
		return wait
	}
	if u.firstEnd.After(now) {
		return u.firstEnd.Sub(now)
	}
	return lockedLeaseWait
}

// lockedLeaseWait is when a claim looks again at places whose ended leases it could not lock.
const lockedLeaseWait = 100 * time.Millisecond

// needsCheck reports whether the places must be checked before so many jobs ask for one. Otherwise the bound leaves enough room, or
// none of them could begin anyway. A long list is checked whenever it doubles, so each place costs few reads.
func (u *Use) needsCheck(demand int, now time.Time) bool {
	listed := len(u.places) + len(u.ended)
	if listed == 0 || u.Wait(now) > 0 {
		return false
	}
	mayBeFull := u.Options.Concurrency > 0 && listed+demand > u.Options.Concurrency
	doubles := listed+demand >= manyPlaces && bits.Len(uint(listed+demand)) > bits.Len(uint(listed))
	return mayBeFull || doubles
}

// checkPlaces drops the places that jobs have given back, and sets those apart whose leases have ended. It locks nothing: a place that
// was given back stays so.
func checkPlaces(ctx context.Context, db driver.Reader, uses []*Use, now time.Time) error {
	jobs, err := readJobs(ctx, db, leaseOf, uses, (*Use).listed)
	if err != nil {
		return err
	}
	for _, u := range uses {
		listed := u.listed()
		u.places = nil
		u.ended = nil
		u.firstEnd = time.Time{}
		u.sort(listed, jobs, now)
	}
	return nil
}

func (u *Use) listed() []Place { return slices.Concat(u.ended, u.places) }

// sort adds places to those that are held or have ended, as their jobs say.
func (u *Use) sort(places []Place, jobs map[jobqueue.JobKey]schema.OccurrenceRow, now time.Time) {
	for _, p := range places {
		switch until := p.heldUntil(jobs[p.job()], now); {
		case until.IsZero():
		case until.After(now):
			u.places = append(u.places, p)
			if u.firstEnd.IsZero() || until.Before(u.firstEnd) {
				u.firstEnd = until
			}
		default:
			u.ended = append(u.ended, p)
		}
	}
}

// readJobs reads the jobs of some places of each use.
func readJobs(ctx context.Context, db driver.Reader, q *table.Query[schema.OccurrenceRow], uses []*Use, placesOf func(*Use) []Place) (map[jobqueue.JobKey]schema.OccurrenceRow, error) {
	read := table.Find(q)
	isAsked := map[jobqueue.JobKey]bool{}
	for _, u := range uses {
		for _, p := range placesOf(u) {
			if !isAsked[p.job()] {
				isAsked[p.job()] = true
				read.Add(schema.OccurrenceRowAt(p.Queue, p.Number))
			}
		}
	}
	if len(isAsked) == 0 {
		return nil, nil
	}
	if err := db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	jobs := make(map[jobqueue.JobKey]schema.OccurrenceRow, read.Found.Len())
	for row := range read.Each {
		jobs[jobqueue.KeyOf(row)] = row
	}
	return jobs, nil
}

var setUse = table.Setting(&schema.LimitKeyTable.Table, "places rate_at paused_until used_at")

// writeUses returns the writes of those uses that have changed. They leave the keys' own values alone.
func writeUses(uses []*Use, now time.Time) []driver.Write {
	added := table.Insert(schema.LimitKeyTable)
	changed := table.Update(schema.LimitKeyTable, setUse)
	slices.SortFunc(uses, func(a, b *Use) int { return keyOfRow(a.Row).compare(keyOfRow(b.Row)) })
	for _, u := range uses {
		if !u.isChanged {
			continue
		}
		row := u.Row
		row.Places = encodePlaces(u.listed())
		row.PausedUntil = u.PausedUntil(now)
		row.UsedAt = now
		if u.exists {
			changed.Add(row)
		} else {
			added.Add(row)
		}
	}
	return []driver.Write{added.Write, changed.Write}
}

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
