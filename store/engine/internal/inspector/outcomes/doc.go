// Package outcomes tells how jobs and flows have ended. It reads the due index, in which the jobs of each queue, kind
// and final phase are ordered by their end. So writers pay nothing for it.
//
// [Count] counts the jobs of a period within a budget of rows, and [FindStreaks] finds the kinds of flows that keep
// failing.
package outcomes
