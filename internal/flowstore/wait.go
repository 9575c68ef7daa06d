package flowstore

import (
	"fmt"

	"github.com/countersign/countersign/internal/runner"
)

// WaitFor returns the wait for the end of a flow.
func WaitFor(flow Ref) runner.Wait {
	return runner.Wait{Pending: fmt.Sprintf("flow: %.80q with id %.120q has not ended while Wait was waiting", flow.Name, flow.ID)}
}
