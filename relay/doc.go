// Package relay is the transactional outbox. It brings messages to the outside world after their commit: to a
// broker, to an HTTP service, or into the work queue.
//
// [Send] stores a message in your transaction, as an effect of an owner that is reserved for its key. A durable owner
// of yours commits its effects with its state (see
// [github.com/countersign/countersign/durable.Intent]). A [Relay] finds each effect, hands it to your
// [Publisher], and records its terminal receipt. You can run any number of relays in any number of
// processes: they share the owners.
//
// What is guaranteed:
//
//   - Each committed effect is published at least once, and gets one receipt. After a crash it can be
//     published again, with the same [Publication].ID, so that the receiver can recognise it.
//   - The effects of one owner are published in the order in which they were accepted. One that fails is
//     tried again, and those behind it wait. Other owners go on.
//   - Kinds of effects share [Options].Concurrency, and leave a part of it free for each other. So a receiver
//     that hangs or is slow does not keep other kinds behind its backlog.
//   - An effect that keeps failing is parked with its reason. Then those behind it go on, and an operator
//     decides what becomes of it: see [Operations]. A [Message] is tried again for as long as its error may pass.
//   - An effect that kills its relay's process is soon published alone, so that it uses up only its own attempts.
//     In the end it is parked, also if it is a [Message].
//   - An effect with a time (NotBefore) is published after that time. It holds up no others.
package relay
