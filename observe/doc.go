// Package observe reports whether a store answers and how much work waits in it, for health checks, metrics and alerts.
//
// Start with [New], which returns a [Monitor]. [Monitor.Handler] serves an HTTP check that fails beyond your [Limits], and
// [Monitor.Status] returns the figures:
//
//	monitor := observe.New(db, observe.Options{})
//	mux.Handle("GET /alerts", monitor.Handler(observe.Limits{Age: 10 * time.Minute, Stuck: true}))
//
// The guide is docs/run/observing.md. A service of package [github.com/countersign/countersign/app] has a monitor
// already. Package [github.com/countersign/countersign/observe/otel] has metrics and traces for OpenTelemetry.
//
// # Storage and old snapshots
//
// The sizes of records are unknown for a Postgres table that is partitioned or not analysed yet, for a SQLite driver
// without sqlite_dbpage, and for a MongoDB user without collStats.
//
// On Postgres, the store reports the oldest snapshot if its tables have 500 dead rows, and either the snapshot is a
// minute and 100 transactions old, or 10,000 transactions old. For a standby or a replication slot, it takes 100,000
// transactions.
//
// # Failed flows
//
// Before the check FailedFlowsInARow raises the alarm, it looks for a flow that began among the failures and still
// waits. It searches 1,000 waiting flows, and 1,000 jobs from the first failure's start on.
//
// # Log keys
//
// docs/reference/telemetry.md has the keys that many of the library's log lines share. These belong to single lines:
//
//   - places: How many slots of a full worker the job kind holds.
//   - parked: Whether the outbox message now waits for an operator.
//   - event_store, namespace, sequence, number: The queue of a job or the sequence that an observer reads, and the
//     event's number.
//   - unread, signals: How many signals a flow has left unread, and their names.
//   - delivery, limit: The broker's id for a message, and the broker's limit of deliveries.
//   - event_type, generation, unchecked: The event type that a schema belongs to, and the schema's keywords and formats
//     that are not checked.
//   - role, addresses: The role of a service that has started, and the addresses that it listens on.
//   - kind, connections, requests: In the warnings of package app: the kind of the waiting outbox messages, the size of
//     the connection pool, and the number of requests that a shutdown has cancelled.
//   - call, caller, leases, refusals: In the lines of a remote server: the call that has failed, the name of its
//     caller, how many leases a disconnected worker has lost, and how many calls have found no memory since the last
//     such line.
//   - function: Which function of Service.Add has ended, counted from 1.
//   - drivers: The other SQLite drivers that are registered.
//   - holder, remedy: Who holds an old snapshot, and what to do about it.
//   - reason, refusal, delay: Why a message is refused or will be delivered again, and after how long. reason also says
//     why a job is postponed. In a warning about a machine, reason names the type or the field.
//   - took: How long a batch, or a handler that has succeeded too late, has run.
//   - step: The name of a flow's step, or what could not be recorded about a message.
//   - attempt_id, reviewer: For an effect in doubt, the id that the other system received, and who must decide.
//   - answers, inbox, effects, jobs, job_ids, evidence: How many old records retention has deleted. In a gate's log,
//     evidence is the id that a late handler has returned.
//
// # Log lines of jobs
//
// A failed attempt is the warning "worker: an attempt has failed", and a flow that ends with a final error is "worker:
// a flow has failed". If a job's or a flow's transaction can't begin, or its commit finds no space, the warning is
// "worker: a job waits for the store, and no attempt counts". A postponement is logged as "worker: a job is postponed"
// at the level Info, and only if you have set a logger. A discarded job is not logged.
package observe
