// Package retention deletes old records, so that a store does not grow for ever.
//
// Start with [Policy], which says how long each kind of record is kept. [Run] applies it until its context ends, and [PruneAll]
// applies it once. A service of package app does this for you if you set its option Keep.
//
//	err := retention.Run(ctx, db, retention.Policy{Answers: 7 * 24 * time.Hour, Inbox: 7 * 24 * time.Hour}, logger)
//
// The guide is docs/run/retention.md. [Store] is for authors of backends.
//
// # How long to keep records
//
// Keep a record for longer than its message can still be delivered, including retries, outages and dead-letter queues that somebody
// replays. A message that comes later is refused with a [*countersign.RetentionGapError], and your handler does not run: without the
// record, nobody can know whether it was handled before.
//
// Before you set a policy, set the time of publication in every message: [github.com/countersign/countersign/once.Message].PublishedAt and
// [github.com/countersign/countersign/durable.Inbox].PublishedAt. The record of a message without this time is kept for ever, and
// new messages without it are refused after old records of their handler or owner were deleted. For messages of once.Do that have
// no such time, set PublishedNow.
//
// ack.Once needs neither. Of a message without a time, retention deletes the answer and leaves the id, unless you set
// ack.Options.PublishedNow. Pruning doesn't read these ids again.
//
// Retention also leaves an id whose key has the dead letter of another message, for example because the sender has
// corrected a message that failed. The id keeps that letter from being replayed as well. A letter that was refused as a
// conflict needs no such id.
//
// # When records are deleted
//
// [Run] makes a pass over each kind of record at least once a day, so a record stays a little longer than its time. If it may stay
// longer than that, set [Policy].Interval, which makes pruning cheaper.
//
// If a step of a pass fails because the disk is full, it is repeated at once with 50 records, and then with 5.
//
// # What is never deleted
//
// Retention keeps the history and the snapshot of an owner, effects that are not published, events and effect receipts.
// [Policy].JobIDs says how long the ids of jobs stay.
// To delete an owner, see [github.com/countersign/countersign/durable.Operations].
package retention
