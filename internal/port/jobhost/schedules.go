package jobhost

import "context"

// A ScheduleWatcher is a worker that wants to know more of its schedules than when they tick next. It travels in the context
// of TickSchedules, so it passes through a user's wrapper. The store calls it only during that call.
type ScheduleWatcher interface {
	// Listen gets a channel that is closed when a schedule is added or changed. The watcher must call leave.
	Listen(changed <-chan struct{}, leave func())
	// Warn is called each time that the store looks at a schedule which records no jobs. lastError is empty if it never ticks.
	Warn(schedule, lastError string)
}

type watcherKey struct{}

// WithScheduleWatcher returns the context for TickSchedules.
func WithScheduleWatcher(ctx context.Context, w ScheduleWatcher) context.Context {
	return context.WithValue(ctx, watcherKey{}, w)
}

// ScheduleWatcherOf returns what [WithScheduleWatcher] has set, or nil.
func ScheduleWatcherOf(ctx context.Context) ScheduleWatcher {
	w, _ := ctx.Value(watcherKey{}).(ScheduleWatcher)
	return w
}
