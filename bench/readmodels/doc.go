// Package readmodels measures owners, observers and projections, and compares them with hallgren/eventsourcing and with
// plain SQL. It has only benchmarks. docs/reference/performance.md and bench/README.md describe them, and
// "make bench PARTS='commands read-models live rebuild'" fills its tables.
//
// In BenchmarkOwners, the owners begin with ten events of about 100 bytes each. The four processes are four stores in
// one program, and an owner's next command always goes to another one.
//
// In BenchmarkCatchUp, a read model on Postgres inserts the rows of a transaction with one statement. The backlog has
// 20,000 events, but only 100 for NewTxObserver, and 5,000 for projection.NewTx and with one event for each owner. The
// baselines stream their events with one query: 20,000, but 100 if they commit each event, and 1,000 if they commit
// each owner.
package readmodels
