package driver

import "context"

// An IntegrityChecker is a [Driver] whose database can check its own files, for countersign verify. A driver need not be one: the
// engine then checks only the records that it can read.
type IntegrityChecker interface {
	// CheckIntegrity returns one line for each problem, and none if the files are sound. Damage is a problem, and no error.
	// It writes nothing, and must not hold up those who write.
	CheckIntegrity(ctx context.Context) (problems []string, err error)
}
