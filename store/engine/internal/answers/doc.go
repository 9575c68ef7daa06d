// Package answers owns the answers of once.Do and once.DoAll.
//
//   - A message is reserved before its answer is read, until the end of the handler's transaction. So only one delivery runs.
//   - A batch reserves nothing, and relies on the primary key of its answers: see batch.go.
//   - An answer is inserted in the handler's transaction. Later, only its time of publication moves, unless it is
//     erased.
//   - Its kind is in a second table. Pruning can leave its id there, which is then read like an erased answer.
//   - A message that is older than the pruned answers is refused, and not handled again.
package answers
