// Package mongo stores everything in MongoDB 8.0 or newer, through mongo-driver v2. It needs a replica set, of which one node is
// enough, because a standalone server has no transactions.
//
// Start with these:
//
//   - [Open] connects, and returns the [Store] that you pass to the other packages.
//   - [Store.InTx] runs your own writes and the library's in one transaction.
//   - [Tx.Record] records a job in that transaction.
//
// For example:
//
//	db, err := mongo.Open(ctx, os.Getenv("MONGO_URI"), nil)
//	if err != nil {
//		return err
//	}
//	defer db.Close()
//
//	err = db.InTx(ctx, func(ctx context.Context, tx *mongo.Tx) error {
//		if _, err := db.Database().Collection("orders").InsertOne(ctx, order); err != nil { // ctx carries the transaction
//			return err
//		}
//		return tx.Record(ctx, "send-invoice", order.ID, order)
//	})
//
// The guide is docs/run/mongodb.md. The package is tested on MongoDB 8.0: on one node, on three, and on shards behind two
// routers. It has not been tested on Atlas.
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
//   - [Open] creates the collections and indexes, and has its own client.
//   - [New] works on your *mongo.Client, which it does not disconnect. Make the client with [Monitor], and call
//     [Migrate] before.
//   - [Store.Tx] works in a transaction of your own session.
//
// # Durability
//
// Every transaction commits to a majority of the nodes before its caller gets the result,
// and reads a snapshot that a majority has, from the primary. Settings of the client or of
// the connection string don't weaken that.
//
// If the reply to a commit is lost, the store repeats the commit, not the work. If that
// does not help, the outcome is unknown ([countersign.ErrUnknownOutcome]). The store then continues to
// repeat the commit, for up to a minute or until [Store.Close], so that the owner does not
// stay locked. The documentation of the error says
// whether you can repeat the request.
//
// # Conflicts
//
// Every request that writes to an owner also writes the owner's main document. If two
// transactions write to one owner at the same time, one of them fails, and the store repeats
// it, for as long as [Options.BusyTimeout]. Appends to one sequence work in the same way.
// Requests that wait in one process share a transaction, so this is rare.
//
// If a process dies or freezes in a transaction, the other stores end that after about five seconds: see [Options].NoHeartbeat.
// Until then, requests for its owner get a retryable error. Relays, the feed of owners and pruning pass over a locked owner, and
// workers pass over a locked job or trigger.
//
// The locks remain for the server's transactionLifetimeLimitSeconds in these cases:
//
//   - You have begun the transaction yourself, as for [Store.Tx].
//   - The server refuses commands such as killSessions, as it does for a client with the strict Stable API. The store
//     logs that once.
//   - No other store of the same database user is at work. The role readWrite can end only that user's sessions.
//   - The transaction is in a two-phase commit across shards, which the server finishes by itself.
//
// # Bursts
//
// New transactions of [Store.InTx] wait in a queue while about 100 of the library's commands are under way and the
// answers are slow. They can wait for five seconds even with a shorter [Options.BusyTimeout]. If clients keep giving up
// meanwhile, the store also limits its open transactions. That limit grows while transactions succeed, and ends when
// clients no longer give up and the server answers promptly. A distant server or a provider that hangs doesn't cause
// it. The transactions of jobs, consumers and the library itself never wait in the queue.
//
// # Routers
//
// Behind several mongos, a request sees every commit that returned before it began. For that, the
// store asks the shards for their time before it takes a snapshot, which costs a round trip.
// [Store.InTx] and [Store.Tx] ask every shard, because your documents can be on any of them. So they
// fail while a whole shard is down. With [Store.Tx], the first command of your transaction takes the
// snapshot: if that is one of your own, the snapshot can be older.
//
// If a router dies during a command of one of the store's transactions, the store kills that session through another
// router, which frees its locks on all shards. After a commit was sent, it does so only once the commit has failed.
// Locks can remain for up to a minute in these cases:
//
//   - The router dies between two commands, for example while your handler calls another service. The driver then waits
//     for it, for serverSelectionTimeoutMS.
//   - The router hangs, or vanishes without closing its connections.
//   - You have begun the transaction yourself.
//   - The server refuses killSessions, and your documents are on a shard without the store's records.
//
// # Contexts
//
// If the context ends before the commit was sent, nothing is written. The store waits up to
// a second for a command that is already under way, because stopping it could leave the
// owner locked. If that command is the commit and its reply does not come, the outcome is
// unknown.
//
// # Events
//
// Appends of all processes wake the waiting readers through a change stream. Without one,
// readers look five times a second.
//
// Times are an estimate of the primary's clock: see "Time" in conformance/contract.md.
//
// # Collections
//
// The data is in countersign_rows and countersign_events, and the schema's version in
// countersign_schema. They can't be sharded, but other collections of the same database can. The processes
// tell each other what they are doing in countersign_coordination, which needs no backup. In a store that was
// migrated from a release up to 0.13, the names of the collections with data end in _8: see "The fence" below.
//
// # Shards
//
// [Shard] converts a store to the sharded layout, which spreads messages, owners and namespaces over
// the shards of a cluster. Its data is in countersign_sharded. It has no change stream, and
// handlers there see the newest state of each shard instead of one snapshot: see docs/run/mongodb.md.
//
// Job kinds and named limits are on the shard that has the shard key p = 0, which most requests also read. A new shard
// stays empty until another one has 384 MB more of the store, which is the balancer's default threshold. To fill it
// sooner, use sh.moveRange.
//
// # A full disk
//
// A commit that fails for lack of space can have an unknown outcome. Unlike on the other databases, it then counts as
// an attempt of its job or message.
//
// # Large erasures
//
// EraseOwner and DropNamespace delete in several transactions. Until they have finished, appends to the namespace get a
// retryable error, and an export is refused. After a crash, repeat the call, or let retention finish it. Stop recording
// jobs in a namespace before you drop it.
//
// # The fence
//
// The migration to the eighth format shuts out older processes, as CHANGELOG.md describes. Such a process can find
// nothing instead of failing, for example if it claims or prunes only the jobs of one tenant. It changes nothing, and
// its Status.WriteError is set.
//
// A sharded cluster can't swap two names in one step. An old process that writes in between sees an empty collection,
// and the migration then moves its documents into the store. That is impossible if the store has one of those documents
// already, as when the process has sent a message with a known key. [Open] then fails, and names a stray collection
// such as countersign_events_stray_…. To repair that:
//
//  1. Stop the old process, and find its request by the ids in that collection.
//  2. Drop the collection, start again, and run "countersign verify".
//  3. Repeat the request.
//
// A backup from before the migration lacks the moved collections, whose names end in _8. So "mongorestore --drop"
// leaves them in a database that was migrated. The next migration then fails before it changes anything, and names
// them. Drop those, and keep the restored ones.
//
// The migration renames collections, which the strict Stable API doesn't allow. With such a client, run
// "countersign migrate" once.
package mongo
