// Package transfer owns the format of an export, and the import of one into an empty store.
//
//   - An export ends with the number of its records, so one that is cut off is refused.
//   - An export reads the store twice. If the readings differ, it is marked as torn, and is refused too.
//   - An export that can be read twice is checked to its end before anything is written.
//   - An import ends with the backfill, as a migration does.
//   - A store answers no request from the first transaction of an import to its last one: see package importguard.
//   - An import that is started again deletes what the earlier one has written, and stops that one.
package transfer
