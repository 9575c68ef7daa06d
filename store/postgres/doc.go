// Package postgres stores everything in a schema of a PostgreSQL database, through pgx v5. Any number of processes can use one
// schema at the same time.
//
// Start with these:
//
//   - [Open] connects, and returns the [Store] that you pass to the other packages.
//   - [Store.InTx] runs your own statements and the library's in one transaction.
//   - A [Tx] has that transaction in its field PGX, and [Tx.Record] records a job in it.
//
// For example:
//
//	db, err := postgres.Open(ctx, os.Getenv("DATABASE_URL"), nil)
//	if err != nil {
//		return err
//	}
//	defer db.Close()
//
//	err = db.InTx(ctx, func(ctx context.Context, tx *postgres.Tx) error {
//		if _, err := tx.PGX.Exec(ctx, "INSERT INTO orders (id) VALUES ($1)", order.ID); err != nil {
//			return err
//		}
//		return tx.Record(ctx, "send-invoice", order.ID, order)
//	})
//
// The guide is docs/run/postgres.md. The package is tested on PostgreSQL 14, 15 and 18.
//
// # Methods
//
// [Store] and [Tx] have more methods for messages, jobs, owners, events and operators than go doc
// shows here. Package [github.com/countersign/countersign/store] lists them all:
//
//	go doc github.com/countersign/countersign/store
//
// # Open or New
//
//   - [Open] creates the schema and its tables, and has its own pool.
//   - [New] works on your *pgxpool.Pool, which it does not close. Call [Migrate] before.
//   - [Store.OnSQL] is for applications that use database/sql, with any driver. It is fastest on a handle from
//     [OpenDB].
//   - [Store.Tx] and [Store.TxSQL] work in a transaction that you began and will commit.
//
// On a handle from OpenDB, your statement returns the ErrBadConn of database/sql/driver if an earlier write of the
// store has failed. Return that error, and the store retries or reports the cause.
//
// # Transactions
//
// A write to an owner or a sequence locks its row until the commit.
// Reads lock nothing. So event numbers have no gaps and become visible in order.
//
// Concurrent requests of one kind, such as commits or appends, share a transaction. Each keeps
// its own result. If the transaction fails, the store repeats its halves until it has found the
// request that fails. A row that another process has locked delays only the requests that need
// it. [Store.InTx], and so once.Do, has a transaction of its own.
//
// InTx notices a ROLLBACK of your function only after the SQL text that has it. Later statements in that text still
// run, and commit on their own.
//
// An append follows the event types and constraints that are registered when it gets its
// lock. If a constraint is registered meanwhile, the event is indexed for it before the
// next append.
//
// # Isolation
//
// The library's own transactions run at READ COMMITTED. Those that run your code have the
// database's default level, or [Options.Isolation] if that is higher. Above READ COMMITTED,
// bodies that write to the same owner or sequence conflict, and run again. Requests in such a
// transaction also read on a second connection, so that an old snapshot can't hide that a
// message was handled.
//
// # Failover
//
// Commits survive a crash of the server: if synchronous_commit is off, the store raises it to
// local for each transaction that writes its records, including one of yours. Without a synchronous
// standby, committed work can still be lost with the server's disk or in a failover.
//
// With a synchronous standby, the store reports only what the standby has.
// That includes duplicates and stored refusals. If the standby is away, or the wait for it is
// cancelled, their outcome is unknown. Reads that find events, histories, answers, receipts or a
// job wait for the standby, too, and get a [*store.UnavailableError] after [Options.BusyTimeout].
// To wait without a write, the store commits an empty logical message with the prefix
// "countersign". Consumers of logical decoding can ignore it.
//
// Name all hosts in the connection string. When its server becomes read-only or silent, the
// store replaces the connections of the pool, also of yours. A body that hangs on a former primary
// runs again. The store can't change how your own pool or *sql.DB connects. So give them
// target_session_attrs=read-write, and give a *sql.DB a connect_timeout, too.
//
// # Connections
//
// The store opens some connections beside the pool, with the pool's settings, when it needs them.
// All stores on one pool share these connections, and the last Close closes them:
//
//   - one to listen for events
//   - one for a transaction that runs your code or waits for a lock. Those leave one connection of the
//     pool free, so that your code can read through the pool, and this one makes up for it
//   - one for each store to renew leases while the pool is exhausted, up to a quarter of the pool's
//     size or two, whichever is more
//   - a quarter of the pool's size, and at least two, for reads beside your transactions, and to
//     look for a new primary during long ones. A handle from [OpenDB] can lend one of them
//   - two to wait for the standby in [Tx.Committed]
//   - as many as your pool has, while that waits for a silent host without a connect_timeout
//
// So a store for each tenant, with its own [Options.Schema], costs no connection: see "A schema for
// each tenant" in docs/run/postgres.md. [Store.OnSQL] uses the same ones, whatever the handle.
//
// # Contexts and lost connections
//
// If the context ends while a request waits, nothing is written. After the transaction has
// begun, a caller whose context ends gets an unknown outcome
// ([countersign.ErrUnknownOutcome]). So does a caller whose connection is lost after COMMIT
// was sent. After a deadlock or a serialization failure, the store repeats the request.
//
// # Waiting for events
//
// Appends wake the waiting readers of all processes with NOTIFY. For that, the store
// listens on the one connection beside the pool, from the first call that waits until
// [Store.Close]. Readers also look every two seconds, or four times a second while there is
// no such connection, for example behind a pooler in transaction mode.
//
// Of your own transactions that append events or enqueue work at the same time, one sends
// NOTIFY inside it, and the others do so in [Tx.Committed]. So don't PREPARE such a
// transaction for a two-phase commit.
//
// Of the open transactions that insert into new_jobs, only one at a time sends NOTIFY, so that their commits don't
// queue. The rows of the others can wait for the next poll.
//
// # Poolers
//
// The store works behind PgBouncer with transaction pooling, and in pgx's modes
// cache_statement, cache_describe, exec and simple_protocol: it keeps no state in a session.
// Prepared statements (cache_statement, the default) need PgBouncer 1.21 with
// max_prepared_statements. Otherwise [Open] changes to cache_describe. For a pool or a *sql.DB
// of your own, add default_query_exec_mode=cache_describe to the connection string.
// client_encoding must be UTF8. [Open] sets it, but [Store.TxSQL] can't check it.
// docs/run/postgres.md covers the poolers of hosted databases.
//
// # Frozen processes
//
// A process that freezes inside a transaction keeps its locks. So the store tells the server how long each transaction
// may stay idle, after which the server rolls it back:
//
//   - A claim of jobs or outbox messages: 1 second.
//   - Another call to the library, such as Record: 4 seconds. With the default [Options.BusyTimeout], other processes
//     wait but get no error.
//   - A large write, the indexing of events for a constraint, a migration, or a transaction that is repeated after a
//     lost connection: at most 30 seconds.
//   - The transaction of a job, a flow, an observer, a projection or relay.NewTx: at most that handler's timeout, and
//     one more second.
//   - [Store.InTx], and so once.Do, ack.Once and idempotency.Handler: no limit. Set the server's
//     idle_in_transaction_session_timeout.
//
// These times begin again at each statement, and only run while the server regards the session as idle. If a process
// freezes after it has sent only a part of a request, or while it receives a very large reply, it can keep its locks
// until its connection closes.
//
// # Partitioned tables
//
// You can partition a table by columns that all its unique indexes have, which is possible for every table except
// owners, sequences, observers and queues. Stop all processes for the change, and keep the table's name, columns,
// indexes, triggers and privileges, and the views that use it.
//
//   - Let retention delete old rows. Never drop, detach or truncate a partition that has rows, because records in other
//     tables depend on them.
//   - Give every possible key a partition, by hash or with a default partition. Otherwise writes fail.
//   - Copy the table's autovacuum settings to each partition, because a partitioned table has none of its own.
//   - "countersign status" doesn't know the size of a partitioned table, and doesn't count its dead rows when it looks
//     for long transactions.
//
// The conformance suite passes with all those tables partitioned by hash. Their speed and their query plans are not
// measured, and no migration is tested on them.
//
// # What requests cost
//
// Events have an index for each of: number, type, source, source type, stream type, stream
// id and tag. A filter uses one index, the first that applies of source, stream id, tags,
// types, stream type and source type, and compares the rest. So the cost depends on what
// that index finds, and not on the size of the log.
//
// DropNamespace is one transaction, however much it deletes. Only the
// caller's context limits its time.
//
// Times follow the server's clock. A request that reads no rows under a lock uses an estimate of
// it: see "Time" in conformance/contract.md.
package postgres
