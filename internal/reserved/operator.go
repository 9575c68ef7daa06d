package reserved

import "strings"

// Application stands in the place of an operator's name if the user's own code has cancelled a job.
const Application = "countersign:application"

// InheritedPause ends the operator's name in a pause that a tenant has got from the pause of a job kind for all
// tenants.
const InheritedPause = " (for all tenants)"

// IsInheritedPause reports whether a pause with this operator lasts only as long as the kind's pause for all tenants.
func IsInheritedPause(operator string) bool { return strings.HasSuffix(operator, InheritedPause) }
