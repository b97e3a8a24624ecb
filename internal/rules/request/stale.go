package request

// StaleTicketLock is the lock under which a guest's failure is listed if only its stale ticket could have named its
// locks. The success of any guest counts for this lock too, so the name is a part of the table's format.
const StaleTicketLock = "stale-ticket"
