package ops

import (
	"cmp"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
)

// ReplayError says why [Replay] has marked no dead letter of a delivery, why [Withdraw] has taken no mark back, or why [Erase] must
// wait for a replay. Nothing was done. It matches [countersign.ErrRefused].
//
// Some obstacles show only when the consumer takes the letter, such as a source that can't decode it. The mark then ends, and the
// Error of the delivery's [Item] says why.
type ReplayError struct {
	Subject countersign.Subject

	// Why is one of these words. A later release can add others.
	//
	//   - "conflict": another message has its key.
	//   - "retention_gap": it is older than the answers that are kept, so it may have been handled.
	//   - "malformed": its key or its time of publication can't be stored.
	//   - "in_doubt": nobody knows yet whether the call of its gate has happened. Resolve that first.
	//   - "given_up": its gate has given the message up, and the record can't be reopened.
	//   - "incomplete": its body is not completely stored, so its broker still has it.
	//   - "still_delivered": it is provisional, and its broker has delivered it within the last hour.
	//   - "no_letter": the store has no body. The broker's dead-letter destination may have it.
	//   - "handled": its message was handled already.
	//   - "marked": it is marked already.
	//   - "not_marked", for Withdraw: it has no mark.
	//   - "running", for Withdraw and Erase: a consumer has taken the mark.
	Why string
}

func (e *ReplayError) Error() string {
	return fmt.Sprintf("ops: nothing was done with %.1000s, because %s", string(e.Subject), cmp.Or(deadletter.Obstacle(e.Why).Cause(), e.Why))
}

// Is reports whether target is the error's kind.
func (e *ReplayError) Is(target error) bool { return target == countersign.ErrRefused }
