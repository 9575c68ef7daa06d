// Package search finds the triggers from which a claim can take jobs. What it finds or remembers only says where to look: it can delay a
// job, but it can't lease a wrong one. Begin with [Search].
//
// # Steps
//
//  1. A probe reads the first job of a trigger in each section of the due index, and so tells whether the trigger has a due job and room
//     for it (probe.go). In a small scope, one read probes all triggers.
//  2. In a large scope, the process keeps a list of due triggers (duelist.go). The search adds what a part of the wake index shows, and
//     probes the first ones (large.go, wake.go, ready.go).
//  3. It leaves out what named limits hold back, and finds the next keys that have room (named.go, keyscan.go, keyrounds.go, blockade.go).
//  4. It makes a batch of the triggers that come first, about one for each job that is asked for (batches.go).
//
// A large scope finds a job only by its entry in the wake index, and no claim reads a blocked job. So every write of a job sets its entry,
// and whoever ends a job unblocks the next one of its order key.
//
// An index of all ready jobs by priority and queue would spare the list. But each job would pay for its entry, and a claim would have to
// step over the backlogs of full triggers and of other workers.
package search
