// Package schema declares all tables, their row types and their stored constants. A query stands here if several packages use it.
//
// All of this is stored format, which the engine's testdata/tables.golden pins: the order of columns, and the order and number of
// indexes. MongoDB chooses the collection of a table by that number.
//
//   - Texts and bytes state their greatest length. lengths.go says how to choose it, and testdata/lengths.golden pins it.
//   - Rows refer to their owner, sequence, observer or queue by a number, so the rows of one parent are neighbours.
//   - There are no foreign keys and no checks. The rules have seen each record in the same transaction, and with
//     foreign keys SQLite would keep a journal for each statement.
//   - A commit dirties a page in each of history, inbox, outbox and the index of pending effects. Owners share none of these
//     pages, which bounds what group commit can gain on SQLite.
//   - Erasure and cancellation have no columns of their own. An erased answer is empty, an erased job has a payload_sum
//     of zeros, and a cancelled job that still runs has the end of its lease in the column at.
package schema
