// Package limits has the cases about named limits. Each sends its requests through a world, whose books count the running jobs and
// the starts without asking the store. So each claim of each case is checked for both promises: it exceeds no limit, and it returns
// nothing only if no job can start.
package limits
