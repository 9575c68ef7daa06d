package jobhost

// A ScheduleWatcher is a worker that wants to know more of its schedules than when they tick next. It is a mark
// of TickSchedules. The store calls it only during that call.
type ScheduleWatcher interface {
	// Listen gets a channel that is closed when a schedule is added or changed. The watcher must call leave.
	Listen(changed <-chan struct{}, leave func())
	// Warn is called each time that the store looks at a schedule which records no jobs. lastError is empty if it never ticks.
	Warn(schedule, lastError string)
}
