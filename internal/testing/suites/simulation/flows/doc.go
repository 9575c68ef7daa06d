// Package flows simulates flows. A seed makes up their code, and runs it through package flow on the memory backend. Meanwhile
// processes crash, stall and stop, replies and answers are lost, users cancel and send signals, operators step in, and other code is
// deployed and rolled back. Then the faults end, and all flows must end too.
//
// Half of the histories have long flows, with rounds, First, SleepUntil and a status. Some of those also have signals as
// release 1d212f7b has stored them.
//
// The bank keeps its own books, and the checks use those:
//
//   - No effect happens twice, under whatever name or key.
//   - A flow that has ended by itself is whole, or wholly undone in reverse order.
//   - Each other flow says what it waits for, and that has not happened yet.
//   - A cancellation that was accepted ends the flow, unless an irreversible step had begun. No handler sees it. It does not
//     wait for a step that has nothing to undo, and one that a Tx has made commits with that step's rows.
//   - No step runs inside an undo, or during a panic that the handler does not recover.
//   - Each signal that was accepted is taken, or is reported as unread. A closing wait refuses those that it would not take.
//   - No key is used by two rounds, only the current round is undone, and no round begins after a cancellation. An idle round lasts a
//     second, and at most two rounds are stored.
//   - Signals are taken once and in their order through all rounds. Only overlooked ones vanish, and only by a dismissal.
//   - What came first wins a First, and no flow sleeps through a source.
//   - The status never moves back, and never comes from a run that is suspended or does not match.
//   - A flow with GivesUp gets one clean-up, in the commit in which it fails or is cancelled, and none otherwise.
//   - A step that has returned flow.Hold gets no outcome from that, and runs again only after an operator's retry.
//   - Each run sees the same outcomes, and does what flow.Check has said.
//
// Time is virtual, and one goroutine decides who goes on next. So a seed that fails repeats exactly:
//
//	make simulate FLOWS=1 SEEDS=100000
//	make simulate FLOWS=1 SEED=4711
//
// In make thorough, a test takes one rule after another out of the library's source, and demands that the seed which rules_test.go
// has for it fails.
package flows
