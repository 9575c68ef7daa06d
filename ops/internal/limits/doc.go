// Package limits reads and changes the concurrency and the rate limit of job kinds and of named limits, and says where each value comes from.
//
// It changes kinds through ConfigureTrigger, and named limits through the port. It chooses queues as package list does, and reads through package record.
package limits
