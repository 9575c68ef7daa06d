package runner

import "errors"

// ErrNested is the cause in store.ErrNestedTransaction, for the packages that can't import that.
var ErrNested = errors.New("the call was made inside a transaction")

const waitAfterCommit = "wait after the commit, with the store and a context from outside the transaction's function"

// ExplainWaitInTx replaces the text of store.ErrNestedTransaction for a call that waits. That text says to pass the
// transaction, in which such a call fails too. Other errors, and nil, are returned unchanged.
func ExplainWaitInTx(err error) error {
	if !errors.Is(err, ErrNested) {
		return err
	}
	return &waitInTxError{ofStore: err}
}

// A waitInTxError matches all that the store's error does. It does not unwrap, so no log shows the other advice.
type waitInTxError struct{ ofStore error }

func (e *waitInTxError) Error() string {
	return "store: a call can't wait inside a transaction, because others don't see its writes yet and may need its locks: " +
		waitAfterCommit
}

func (e *waitInTxError) Is(target error) bool { return errors.Is(e.ofStore, target) }

func (e *waitInTxError) As(target any) bool { return errors.As(e.ofStore, target) }
