package jobstep

import "context"

// TaskKey is the key of a worker's task in the context of its handler.
type TaskKey struct{}

// RunningJob returns the id of the job whose handler has got the context, or "".
func RunningJob(ctx context.Context) string {
	task, ok := ctx.Value(TaskKey{}).(interface{ JobID() string })
	if !ok {
		return ""
	}
	return task.JobID()
}
