// Package presence keeps the row by which operators see a process, and reads the rows of all processes and remote workers.
//
// The runners of a process share one row in each store that it has opened. No goroutine belongs to the row: each runner calls
// [Reporter.Report] while it runs, and one of these calls at a time has the turn to write.
//
// # Steps
//
//  1. Add the duty, and wait for the turn.
//  2. With the turn, write the row shortly after each change of the duties, and otherwise once a minute.
//  3. After the first write, delete the rows of silent processes, except the latest hundred.
//  4. When the runner stops, pass on the turn and take the duty out. If it was the last one, delete the row.
//
// The error of the last write tells alerts that the store can't write. A process without a duty, such as a web server, needs that too.
// It deletes its row in the transaction that writes it, so it is never listed.
//
// # Invariants
//
//   - No decision about work depends on a row, and no other transaction locks one. So any write can fail, and anybody can delete a
//     row: its process writes it again.
//   - A process adds one row, and takes out those of its dead predecessors. So a crash loop does not let the table grow. Retention
//     deletes the rest after a day, as it does for remote workers.
//   - A row has a limited size. A duty that does not fit is marked as partial, so no reader concludes that nobody has it.
package presence
