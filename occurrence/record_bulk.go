package occurrence

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/trigger"
)

// RecordAll enqueues a new job for each payload, in their order, and returns their results in that order. It needs far
// fewer round trips than [Job.Record]. All jobs get the options of o, which can be nil, and can have neither an ID nor
// a UniqueKey.
//
// If a payload is invalid, no job is enqueued, and the error names its index. Up to 10,000 jobs with 32 MiB of payloads
// are enqueued in one commit, also through a wrapper that embeds the store. With a remote client, or a store that is
// not built on package engine, that holds for [MaxRecords] jobs with 12 MiB. For more, pass a transaction. Otherwise an
// error of the database can come after the first of them were enqueued, and the results are then those of these jobs.
func (j *Job[Payload]) RecordAll(ctx context.Context, tx Recorder, payloads []Payload, o *RecordOptions) ([]Recorded, error) {
	return j.untyped().recordAll(ctx, tx, len(payloads), func(i int) any { return &payloads[i] }, o)
}

func (j untypedJob) recordAll(ctx context.Context, tx Recorder, count int, payloadAt func(int) any, o *RecordOptions) ([]Recorded, error) {
	if err := j.checkCall(ctx, tx); err != nil {
		return nil, err
	}
	if o == nil {
		o = &RecordOptions{}
	}
	if o.ID != "" || o.UniqueKey != "" {
		return nil, &countersign.MalformedError{Field: "options of RecordAll", Reason: "have an ID or a UniqueKey, which all jobs would share: call Record for each job"}
	}
	scope, err := j.queueOfCall(ctx, o.Scope)
	if err != nil || count == 0 {
		return nil, err
	}
	client := Client{queue: tx, scope: scope}
	schema, err := j.loadSchema(ctx, tx, client.scope.EventStore)
	if err != nil {
		return nil, err
	}
	records := make([]Record, count)
	for i := range records {
		records[i], err = j.newRecord(payloadAt(i), o)
		if err == nil {
			err = records[i].checkAgainst(schema)
		}
		if err != nil {
			return nil, fmt.Errorf("payload %d: %w", i, err)
		}
	}
	if bulk := (RecordOccurrences{Scope: client.scope, Records: records, IsBulk: true}); takesBulk(tx, bulk) {
		recorded, err := client.recordNew(ctx, bulk)
		if _, isTooLarge := errors.AsType[*countersign.LimitError](err); !isTooLarge || len(recorded) > 0 {
			return recorded, err
		}
		// A wrapper has built the request anew, or has sent it to another store. Nothing was enqueued.
	}
	return client.recordInParts(ctx, records)
}

// takesBulk reports whether a bulk request is needed to commit its records together, and db can carry it out.
//
// The jobs travel in one request, and not in several inside a transaction that RecordAll begins, because a wrapper
// doesn't see the calls of such a transaction. It could then neither refuse the jobs nor redirect them.
func takesBulk(db Recorder, req RecordOccurrences) bool {
	if len(firstRequestOf(req.Records)) == len(req.Records) || req.Check() != nil {
		return false
	}
	p := port.Of(db)
	return p != nil && !p.IsTx()
}

// recordInParts is [Client.recordNew] for any number of records. It makes as many ordinary requests as they need.
func (c *Client) recordInParts(ctx context.Context, records []Record) ([]Recorded, error) {
	all := make([]Recorded, 0, len(records))
	for len(all) < len(records) {
		recorded, err := c.recordNew(ctx, RecordOccurrences{Scope: c.scope, Records: firstRequestOf(records[len(all):])})
		all = append(all, recorded...)
		if err != nil {
			return all, err
		}
	}
	return all, nil
}

// loadSchema returns the newest schema of the kind, which it registers if it is new. The store checks each record by itself, and would
// keep the valid neighbours of an invalid one. The result is nil if there is nothing to check, or if a server does not show the schema.
func (j untypedJob) loadSchema(ctx context.Context, db Recorder, eventStore string) (*jsonschema.Schema, error) {
	revisions, err := db.ReadTriggers(ctx, trigger.ReadTriggers{EventStore: eventStore, ID: j.name})
	switch {
	case errors.Is(err, countersign.ErrRefused):
		return nil, nil //nolint:nilnil // the records get the error if it concerns them too
	case err != nil:
		return nil, err
	case len(revisions) == 0:
		return nil, registerForAny(ctx, db, eventStore, j.name)
	}
	return jsonschema.Compile(revisions[len(revisions)-1].Schema)
}

// checkAgainst is [Record.Check], and also applies a schema unless that is nil.
func (r Record) checkAgainst(schema *jsonschema.Schema) error {
	if err := r.Check(); err != nil || schema == nil {
		return err
	}
	problems, err := schema.ValidatePayload(r.Payload)
	var violations []Violation
	if err != nil {
		violations = []Violation{{Message: "the schema can't be applied to it: " + err.Error()}}
	}
	for _, problem := range problems {
		violations = append(violations, Violation{Pointer: problem.Pointer, Keyword: problem.Keyword, Message: problem.Message})
	}
	if violations == nil {
		return nil
	}
	return &PayloadInvalidError{Trigger: r.Trigger, IdempotencyID: r.IdempotencyID, Violations: violations}
}

// firstRequestOf returns as many records as fit into one request.
func firstRequestOf(records []Record) []Record {
	size := 0
	for i, r := range records {
		size += len(r.Payload)
		if i == MaxRecords || size > maxRecordBytes {
			return records[:i]
		}
	}
	return records
}

// recordNew records jobs whose ids were made up. It returns the results of those that were enqueued, and the first
// error.
func (c *Client) recordNew(ctx context.Context, req RecordOccurrences) (recorded []Recorded, first error) {
	results, err := c.send(ctx, req)
	if err != nil {
		return nil, err
	}
	for _, result := range results {
		result.AlreadyRecorded = false // it is set if a reply was lost
		if result.Err == nil {
			recorded = append(recorded, result)
		} else if first == nil {
			first = result.Err
		}
	}
	return recorded, first
}
