package command

import (
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
)

// The states of deliveries that have dead letters.
const (
	stateDeadLetter = "dead_letter"
	stateReplaying  = "replaying"
)

var (
	replayCommand = command{
		name: "replay", args: "RECORD...", about: "Have dead letters handled again by their consumer, the oldest of each order key first. A gate reopens a message that has used up its attempts, and repeats no call in doubt. A refused row of new_jobs becomes a job at once.",
		example: `-reason "the handler is fixed" delivery/orders:order-42`,
		access:  Write, own: (*call).isSubject, min: 1, most: anyNumber, run: act(ops.Replay), flags: selecting,
	}
	withdrawCommand = command{
		name: "withdraw", args: "RECORD...", about: "Take back replay requests that no consumer has picked up.",
		example: `-reason "the fix is not deployed" delivery/orders:order-42`,
		access:  Write, own: (*call).isSubject, min: 1, most: anyNumber, run: act(ops.Withdraw), flags: selecting,
	}
)

// printLetters prints JSON, because bodies and headers can have any bytes.
func printLetters(ctx context.Context, c *call) (bool, error) {
	if !c.payload {
		return false, c.misused("dead letters can have personal data: add -payload to print them")
	}
	for _, arg := range c.args {
		subject, err := c.completeCall(ctx, countersign.Subject(arg))
		if err != nil {
			return false, err
		}
		letters, err := ops.ReadDeadLetters(ctx, c.db, subject)
		if err != nil {
			return false, err
		}
		if len(letters) == 0 {
			return false, fmt.Errorf("%w with a dead letter", &ops.UnknownSubjectError{Subject: countersign.Subject(arg)})
		}
		for _, letter := range letters {
			if err := c.printJSON(letter); err != nil {
				return false, err
			}
		}
	}
	return false, nil
}
