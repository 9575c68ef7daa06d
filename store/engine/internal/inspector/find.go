package inspector

import (
	"bytes"
	"context"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var numbersAfter = table.NewQuery(schema.IDTable, "queue_key", "occurrence_id", table.Show("queue_key occurrence_id number"))

// idDigits is the length of a job's id.
const idDigits = 64

// FindJobs implements [inspect.Reader]. The id of a job is a hash of its queue, its trigger and the idempotency id.
func (in *inspector) FindJobs(ctx context.Context, scopes []countersign.Scope, id string, depth inspect.Depth) (inspect.FoundJobs, error) {
	triggers, err := in.triggersIn(ctx, scopes)
	if err != nil {
		return inspect.FoundJobs{}, err
	}
	var found inspect.FoundJobs
	hasTrigger := map[int64]bool{} // a kind of jobs and a kind of flows can have one name
	for _, t := range triggers {
		if inspect.IsNamed(t.Trigger, id) && !hasTrigger[t.Queue] {
			hasTrigger[t.Queue] = true
			found.WithTrigger = append(found.WithTrigger, in.scopes[t.Queue])
		}
	}
	places, err := in.placesWithID(ctx, triggers, id)
	if err != nil {
		return inspect.FoundJobs{}, err
	}
	withKey, isPartial, err := in.placesWithKey(ctx, triggers, id, depth)
	if err != nil {
		return inspect.FoundJobs{}, err
	}
	found.IsPartial = isPartial
	isFound := map[table.Position]bool{}
	places = slices.DeleteFunc(append(places, withKey...), func(place schema.OccurrenceRow) bool {
		name := positionOf(schema.OccurrenceRowAt(place.Queue, place.Number))
		isRepeated := isFound[name]
		isFound[name] = true
		return isRepeated
	})
	for some := range slices.Chunk(places, table.PageRows) {
		jobs, err := in.readJobs(ctx, jobHeads, some)
		if err != nil {
			return inspect.FoundJobs{}, err
		}
		found.Jobs = append(found.Jobs, jobs...)
	}
	return found, nil
}

// placesWithID returns the places of the jobs that some triggers have with an idempotency id.
func (in *inspector) placesWithID(ctx context.Context, triggers []schema.QueueTriggerRow, id string) ([]schema.OccurrenceRow, error) {
	read := table.Find(jobqueue.PlaceByID)
	for _, t := range triggers {
		read.Add(schema.IDRow{Queue: t.Queue, ID: schema.IDOf(occurrence.ID(in.scopes[t.Queue], t.Trigger, id))})
	}
	err := in.db.Read(ctx, &read.Read)
	return jobqueue.PlacesOf(read.Rows()), err
}

// FindJobsAt implements [inspect.Reader].
func (in *inspector) FindJobsAt(ctx context.Context, jobs []occurrence.ReadOccurrence) ([]occurrence.Occurrence, error) {
	return in.findJobsAt(ctx, jobHeads, jobs)
}

// ReadPayloadStarts implements [inspect.Reader].
func (in *inspector) ReadPayloadStarts(ctx context.Context, jobs []occurrence.ReadOccurrence, length int) (map[string]string, error) {
	const perRead = 25 // a driver reads whole payloads, and each can have a megabyte
	starts := map[string]string{}
	for some := range slices.Chunk(jobs, perRead) {
		found, err := in.findJobsAt(ctx, schema.OccurrenceAt, some)
		if err != nil {
			return nil, err
		}
		for _, o := range found {
			starts[o.ID] = string(o.Payload[:min(len(o.Payload), length)])
		}
	}
	return starts, nil
}

func (in *inspector) findJobsAt(ctx context.Context, query *table.Query[schema.OccurrenceRow], jobs []occurrence.ReadOccurrence) ([]occurrence.Occurrence, error) {
	if _, err := in.keysOf(ctx, nil); err != nil {
		return nil, err
	}
	read := table.Find(jobqueue.PlaceByID)
	for _, job := range jobs {
		if key, ok := in.keys[job.Scope]; ok {
			read.Add(schema.IDRow{Queue: key, ID: schema.IDOf(job.ID)})
		}
	}
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	return in.readJobs(ctx, query, jobqueue.PlacesOf(read.Rows()))
}

// FindJobsByID implements [inspect.Reader].
func (in *inspector) FindJobsByID(ctx context.Context, scopes []countersign.Scope, prefix string, limit int) ([]occurrence.Occurrence, error) {
	places, err := in.placesByID(ctx, scopes, prefix, limit)
	if err != nil {
		return nil, err
	}
	return in.readJobs(ctx, jobHeads, places)
}

func (in *inspector) placesByID(ctx context.Context, scopes []countersign.Scope, prefix string, limit int) ([]schema.OccurrenceRow, error) {
	keys, err := in.keysOf(ctx, scopes)
	if err != nil {
		return nil, err
	}
	least := schema.IDOf(prefix + strings.Repeat("0", idDigits-len(prefix)))
	if len(prefix) < idDigits {
		least = idBefore(least)
	}
	lookUps := make([]schema.IDRow, len(keys))
	for i, key := range keys {
		lookUps[i] = schema.IDRow{Queue: key, ID: least}
	}
	if len(prefix) == idDigits {
		read := table.Find(jobqueue.PlaceByID, lookUps...)
		err := in.db.Read(ctx, &read.Read)
		return jobqueue.PlacesOf(read.Rows()), err
	}
	merge := table.Merge[schema.IDRow, int64]{
		Query:   numbersAfter,
		RangeOf: func(r schema.IDRow) int64 { return r.Queue },
		Compare: func(a, b schema.IDRow) int { return bytes.Compare(a.ID[:], b.ID[:]) },
		Within:  func(r schema.IDRow) bool { return strings.HasPrefix(hex.EncodeToString(r.ID[:]), prefix) },
	}
	ids, err := merge.First(ctx, in.db, lookUps, limit)
	return jobqueue.PlacesOf(ids), err
}

// idBefore returns the greatest id that is less than id. The id of zeros stays as it is.
func idBefore(id [32]byte) [32]byte {
	before := id
	for i := len(before) - 1; i >= 0; i-- {
		before[i]--
		if id[i] != 0 {
			return before
		}
	}
	return id
}
