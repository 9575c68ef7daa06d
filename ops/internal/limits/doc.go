// Package limits reads and changes the concurrency and the rate limit of job kinds, and says where each value comes from.
//
// It writes only through ConfigureTrigger. It chooses queues as package list does, and reads through package record.
package limits
