package ack

import (
	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
)

// Safe marks an error whose text has no secret and no personal data. That text becomes the reason in the ledger, in a dead letter and in
// the log, without what is wrapped around it. Of other errors only the type is kept, unless the contract has Redact. Combine it with
// the other marks, as in Never(Safe(err)). Safe(nil) is nil.
func Safe(err error) error { return errtext.Safe(err) }

// redact returns the text of an error as it can be stored and logged.
func (c Contract) redact(err error) string {
	err = runner.WithoutMarks(err)
	if c.Redact != nil {
		return repeat.ErrorText(c.Redact(errtext.WithoutURLSecrets(err)), MaxReasonBytes)
	}
	text, _ := errtext.Describe(err)
	return repeat.ErrorText(text, MaxReasonBytes)
}

// maxErrorTextBytes limits the text of an error in a dead letter.
const maxErrorTextBytes = 4 << 10

// errorTextOf returns what a dead letter keeps of a handler's error: see [Options].StoreErrorText.
func (o Options) errorTextOf(err error, c Contract) string {
	if !o.StoreErrorText {
		return ""
	}
	text := errtext.WithoutURLSecrets(err)
	if c.Redact != nil {
		text = c.Redact(text)
	}
	return repeat.ErrorText(text, maxErrorTextBytes)
}

// refusedLine is logged when a message leaves its broker unhandled.
const refusedLine = "ack: a message was refused, and will not be handled: if you need it, find its dead letter in the console or with `countersign list`, and replay it or send it again"
