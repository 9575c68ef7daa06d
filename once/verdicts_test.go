package once_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

func TestHandlerErrorIsNoVerdictOnItsMessage(t *testing.T) {
	db := memory.New()
	for _, cause := range []error{
		&countersign.RetentionGapError{}, &countersign.MalformedError{}, &countersign.LimitError{}, countersign.ErrMalformed,
		&once.IDConflictError{}, &once.RefusedError{}, &once.UnreadableAnswerError{Err: once.ErrErased}, &once.UsageError{},
	} {
		for _, returned := range []error{cause, fmt.Errorf("step: %w", cause), errors.Join(context.Canceled, cause), &once.HandlerError{Err: cause}} {
			_, err := once.Do(t.Context(), db, once.Message{Handler: "h", ID: "m"}, func(context.Context, *memory.Tx) (int, error) {
				return 0, returned
			})
			assert.ErrorIs(t, err, countersign.ErrRetryable)
			assert.False(t, once.IsDeadLetter(err), "%v", err)
			assert.False(t, once.AckSafe(err), "%v", err)
		}
	}
}
