//! Does the same work for several nodes at once.

pub(crate) fn side_by_side<T: Send, R: Send>(
    items: Vec<T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    std::thread::scope(|scope| {
        let work = &work;
        let threads = Vec::from_iter(
            items
                .into_iter()
                .map(|item| scope.spawn(move || work(item))),
        );
        Vec::from_iter(threads.into_iter().map(|thread| {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        }))
    })
}
