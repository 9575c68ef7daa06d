// Package events stores the event log: definitions, sequences, the constraint index, effect receipts, observers, and the feed
// of owners.
//
// Invariants:
//
//   - An append locks its sequence's row until the commit, so numbers have no gaps and become visible in order. The name of
//     a sequence without a row is reserved instead.
//   - Events, their claims and their receipt are written in one transaction. A receipt that exists answers before any refusal.
//   - Cached definitions may be outdated. The transaction of an append checks that, and the append is then prepared again.
//   - An observer's progress is saved under the lock of its row.
//   - The feed stores no events. It has each owner at most once, and its readers give the numbers. The readers of
//     a process share their requests: see [feedSharing].
//
// The decisions are in eventlog/rules and receipt/rules. Package engine has an alias of [Events], so its exported methods are
// public. Package owners calls functions instead: [NotifyFeed], [WakeFeed], [RetryProjections] and [DropProjection].
package events
