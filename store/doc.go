// Package store has what all backends share: their interfaces, and the errors for a database that is busy, closed or
// unreachable. To open a database, use store/postgres, store/sqlite, store/mongo or store/memory.
//
// Start with [Any], which lets main choose the backend, and [Database], which every package of the library accepts:
//
//	db, err := store.Any(postgres.Open(ctx, address, nil))
//
//	err = db.InTx(ctx, func(ctx context.Context, tx store.Tx) error {
//		return relay.Send(ctx, tx, relay.Message{Kind: "orders.placed", Payload: body})
//	})
//
// The guide is docs/run/databases.md.
//
// [Wrap] lets you intercept the calls of a store: see docs/core/wrapping.md. [CheckContext], [CheckHandle] and [CapabilitiesOf]
// are for authors of backends. To connect another database, write a [github.com/countersign/countersign/store/driver]
// for it, as docs/core/backends.md explains.
//
// # Methods
//
// The Store and the Tx of every backend have these methods. Each link leads to their documentation.
//
//   - [once.Answers]: ReadAnswer, FindAnswers
//   - [trigger.Store]: RegisterTriggers, ReadTriggers
//   - [occurrence.Queue]: RecordOccurrences, ClaimOccurrences, RenewLease, CompleteOccurrence,
//     FailOccurrence, ReleaseOccurrence, ReadOccurrence
//   - [occurrence.Operations]: ListOccurrences, ListQueues, ReadQueue, ObserveOccurrences,
//     FindOccurrences, RetryQuarantined, CancelOccurrence, ConfigureTrigger, ExpireWorker,
//     PruneOccurrences
//   - [occurrence.Schedules]: SetSchedule, RemoveSchedule, ListSchedules, TickSchedules
//   - [occurrence.Eraser]: EraseOccurrence
//   - [occurrence.KeyFinder]: FindUniqueKey
//   - [occurrence.Waker]: WakeOccurrence
//   - [occurrence.FlowController]: SignalFlow, CancelFlow
//   - [occurrence.LimitConfigurer]: ConfigureLimitKey
//   - [durable.Store]: CreateOwner, LoadOwner, CommitOwner, AdvanceFence, RecordReceipt,
//     ReadHistory, ReadPending
//   - [durable.StateStore]: ReadStateCheckpoint, SaveStateCheckpoint
//   - [durable.Operations]: CloseOwner, EraseOwner, ReadClosing, ListMessages
//   - [relay.Store]: ClaimEffects, SettleEffects
//   - [relay.Sender]: SendMessages
//   - [relay.Waker]: WakeEffect
//   - [relay.Operations]: ReadBacklog, ListEffects, ListParked, RetryParked, SkipParked
//   - [projection.Store]: ReadProgress, SaveCheckpoint, DropProjection, ReadLatest
//   - [eventlog.Store]: RegisterEventTypes, RegisterConstraints, ReadDefinitions, AppendEvents,
//     ReadEvents, ReadTail, AwaitEvents, DropNamespace
//   - [eventlog.Indexer]: BuildIndex
//   - [eventlog.Observers]: ClaimObserver, SaveObserver, RetryPartition, ReplayObserver,
//     ReadObserver, ListObservers, ReadPartitions
//   - [eventlog.ObserverDropper]: DropObserver
//   - [receipt.Store]: AppendWithReceipt, RecordEffect, ReadReceipt, ListReceipts
//   - [ack.Ledger]: AdmitDelivery, RecordEvidence, GetEvidence, ListEvidence
//   - [ack.Operations]: CountEvidence, FindEvidence, ListRefusedDeliveries, PruneEvidence
//   - [audit.Store]: RecordAct, ListActs
//   - [github.com/countersign/countersign/store/engine.Store]: Telemetry
//
// Only a Store has InTx, Close and these:
//
//   - [Transactor]: Atomically
//   - [once.Eraser]: EraseAnswer
//   - [retention.Store]: Prune
//   - [retention.Erasures]: ListErasures
//   - [countersign.KeyStore]: SubjectKey, DestroySubjectKey
//   - [countersign.ConfirmKeyStore]: ConfirmKeyStore
//
// Only a Tx has these:
//
//   - [once.Tx]: LockMessage, RecordAnswer
//   - [github.com/countersign/countersign/store/engine.Tx]: Record
//
// # What every backend guarantees
//
//   - A malformed request writes nothing. If its effect already has a receipt, you get that
//     receipt instead of an error.
//   - You get a result only after every transaction that it depends on has committed. This
//     includes refusals and duplicates.
//   - If your context ends before a request was taken, nothing is written, and the error is a
//     [*NotTakenError]. If it ends later, the outcome can be unknown.
//   - Bytes come back unchanged, identities are compared byte by byte, and no slice is shared
//     with you.
//   - The cost of a page or a commit depends on the records that it uses, never on the size of
//     the owner.
//   - No goroutine of the store runs after Close has returned nil.
//   - In a transaction of yours, results have an unsettled [countersign.Settlement], and the
//     transaction stays usable after a refusal.
//
// # The queue of transactions
//
// If more transactions arrive than the database can serve, they wait in the order of their arrival, with two
// exceptions:
//
//   - While clients give up, the newest requests go first, because the oldest would begin just before its client
//     leaves. Whenever the oldest one gives up, the two newest go next, or the newest 2% of a long queue. A caller
//     without a timeout is still served after the older ones have left. It fails as busy only if those wait about as
//     long as the busy timeout.
//   - Requests and background work can't starve each other. Requests can always count on a fifth of the database's
//     time. Once callers wait in vain, the transactions of jobs, flows, consumers, observers, projections and relays
//     can together count on a fifth too, and so can the library's own writes. On SQLite, a call without a transaction
//     of yours overtakes a backlog of jobs after half a second.
//
// On MongoDB, only the first exception applies. Each transaction waits on its own, so a client can leave between two
// transactions of its request. docs/run/scaling.md shows how to limit the concurrent requests.
//
// # Lost connections
//
// The kind of the error says what the server may have done:
//
//   - [countersign.ErrRetryable], as an [*UnavailableError], a [*BusyError] or a
//     [*NotTakenError]: nothing was written.
//   - [countersign.ErrUnknownOutcome]: a commit was sent, and its answer was lost. If the
//     request has an id, repeat it: you get the first result. Do not repeat an append without a
//     receipt, or AdvanceFence with the same fence. The documentation of the error has the
//     details.
//
// A store connects again by itself. [errors.Is] finds the cause of an error, for example
// [context.Canceled].
//
// # Unknown outcomes of an adapter
//
// After a lost commit, an adapter returns the UnknownOutcomeError of the interface's package. For owners, events and
// jobs, set its Op to that package's constant for the method, such as durable.OpCommit, eventlog.OpAppend or
// occurrence.OpClaim. For a relay, Op is "claim" or "settle". The error of receipts takes the receipt's Key instead,
// and that of triggers takes only the cause.
package store
