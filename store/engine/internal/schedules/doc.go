// Package schedules stores schedules, and records their ticks as jobs through a [Recorder].
//
// A small scope is ticked by reading all its schedules. In a large one, the wake index leads to those that are due. After a wrong
// clock its entries can be too late, so a slow sweep reads all schedules in turn (search.go).
//
//   - A tick's time is its id, so several workers can record it. Its schedule moves on afterwards, so a crash loses no tick.
//   - Ticks are recorded under the lock of their schedule's row, and only if its trigger and its times are still the planned ones.
//   - A change of a schedule records the ticks that were due under the old one, and the new one begins at that moment (set.go).
//   - A schedule goes on ticking after the clock was set back (tick.go).
package schedules
