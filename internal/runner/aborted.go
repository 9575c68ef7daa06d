package runner

import "github.com/countersign/countersign/internal/errtext"

// ErrAborted is the cause in a backend's error if a handler has ended its transaction, or has ignored a failure that ended it. The
// database is sound and the next run would end the same way, so the attempt counts.
var ErrAborted = errtext.New("the transaction was aborted")
