// Package keys makes the keys under which package ack stores what it knows of a message. They are stored format, and must never
// change. Its functions are pure.
package keys

import (
	"fmt"
	"time"

	"github.com/countersign/countersign/internal/deadletter"
)

// Identity returns an id of the broker as the ledger can store it.
func Identity(id string) string { return deadletter.ShortID(id) }

// Second returns the key of a message at a position that another message has had before.
func Second(position string, published time.Time) string {
	return fmt.Sprintf("%s@%d", Identity(position), published.UnixMicro())
}

// Refusal returns the key under which the refusals and the dead letters of a message are stored. id is the broker's.
func Refusal(scope, messageKey, id string) string {
	if messageKey != "" {
		return deadletter.Message{Handler: scope, ID: messageKey}.Key()
	}
	return deadletter.KeyOfKeyless(scope, id)
}
