// Package counts counts the jobs of queues, for status, health and metrics.
package counts
