package jobstep

import (
	"fmt"

	"github.com/countersign/countersign"
)

// LimitKey returns the limit key of a typed job or a flow: the explicit one, or else what the function of its kind makes of the
// payload. keyOf can be nil, and p points to the payload.
func LimitKey(explicit string, keyOf func(p any) string, p any) (key string, err error) {
	if explicit != "" || keyOf == nil {
		return explicit, nil
	}
	defer func() {
		if panicked := recover(); panicked != nil {
			err = &countersign.MalformedError{Field: "limit key", Reason: fmt.Sprintf("is unknown, because the function of WithLimitKey has panicked: %v", panicked)}
		}
	}()
	key = keyOf(p)
	if key == "" {
		return "", nil
	}
	if err := countersign.CheckIdentity("limit key", key); err != nil {
		return "", fmt.Errorf("the function of WithLimitKey: %w", err)
	}
	return key, nil
}
