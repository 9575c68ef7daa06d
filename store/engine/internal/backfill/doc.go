// Package backfill brings the rows that earlier releases have written to the form that this one writes. It is the part
// of a migration that SQL can't do, and the same on every backend and in an import.
//
// It reads a page of rows without a transaction, and repairs the few wrong ones in a transaction of their own. Then it stores its
// position. It stops the jobs that have stored steps, and lifts the former default concurrency. Otherwise it touches
// only hints, derived fields and rows that nothing leads to any more.
//
//   - A repair locks its rows and decides again, so other processes can work meanwhile. What they write needs no
//     repair, so a row can't become wrong behind the position.
//   - Each repair can be repeated. So a crash costs a page, and several processes can work at once without a lease.
//   - A damaged row is left as it is, for Verify to report.
//   - The order of the parts is stored format. A later release adds its parts at the end, and stores run only those.
package backfill
