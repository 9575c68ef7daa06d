// Package storeid makes and guards the store's id. The id is random, never changes, and is part of every idempotency
// key.
//
// A backup must have the id, or repeated work gets new keys. A template and the target of a restore must not have one,
// or copies share their keys and the restore can't write its own. So the id is made as late as is safe:
//
//   - Opening a store makes it only if the store has jobs or effects.
//   - Otherwise the first claim request makes it, or the first request that stores a job or an effect.
//   - A new id is marked as unused until a claim is about to lease the first work. If a store has sent work and has no
//     id or a marked one, that work has had another id, and claims are refused.
//
// A test suite can empty the tables under a process that knows the id. Its next lease would make the store look like
// one that has lost its id. So a claim reads the id again before it leaves such evidence, which it does when it stores
// the first definition of a job kind, or gives an owner its first lease. If the id is gone, the process does what a new
// one would do, except that it writes its former id. So it writes none into a store that has sent other work.
package storeid
