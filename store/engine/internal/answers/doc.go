// Package answers owns the answers of once.Do.
//
//   - A message is reserved before its answer is read, until the end of the handler's transaction. So only one delivery runs.
//   - An answer is inserted in that transaction. Later, only its time of publication moves, unless it is erased.
//   - Its kind is in a second table. Pruning can leave its id there, which is then read like an erased answer.
//   - A message that is older than the pruned answers is refused, and not handled again.
package answers
