//! Writes a file sequentially from sorted keys. Needs memory for one page per tree level, plus the largest value.
//!
//! Pages are written in page number order, so they can be streamed immediately. However, the two meta pages come first
//! and refer to the root and the end of the file. The caller must therefore make two passes: one to determine the
//! [`Layout`], and one to write the pages that follow the meta pages. The same keys always produce the same bytes.
//!
//! ```text
//!   put ─► leaf ─(full)─► page n ─► branch ─(full)─► page m ─► branch above …
//! ```
use super::meta::Meta;
use super::page::{PageHeader, PageKind};
use super::{BboltError, HEAD_BYTES, KEY_BYTES_MAX, PageNumber};

/// The page size in bytes, the same as in almost all etcd databases.
pub const PAGE_BYTES: usize = 4096;
/// The fill level in bytes at which a page is written. Little free space is needed, because history keys are only
/// appended.
const FULL_BYTES: usize = PAGE_BYTES / 10 * 9;
/// The minimum number of children that a branch must have before it counts as full. One of them is then moved to the
/// next branch, because bbolt does not accept a branch with a single child.
const CHILDREN_MIN: usize = 3;
/// The first page after the two meta pages.
const FIRST_PAGE: PageNumber = 2;

/// Values that belong in the meta pages but are known only after the last page has been written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    root: PageNumber,
    end: PageNumber,
}

impl Layout {
    /// Returns the length of the file in bytes.
    pub fn bytes(&self) -> u64 {
        self.end * PAGE_BYTES as u64
    }

    /// Returns the two meta pages, which begin the file.
    pub fn metas(&self) -> Vec<u8> {
        let mut pages = vec![0; 2 * PAGE_BYTES];
        let page_bytes = PAGE_BYTES as u32;
        let Layout { root, end } = *self;
        for (number, transaction) in [(0, 2), (1, 1)] {
            let meta = Meta { page_bytes, root, freelist: None, end, transaction };
            let at = number as usize * PAGE_BYTES;
            let page = meta.encode(number);
            pages[at..at + page.len()].copy_from_slice(&page);
        }
        pages
    }
}

/// Builds pages. Call [`Writer::take`] regularly to keep memory usage low.
#[derive(Debug)]
pub struct Writer {
    pages: Pages,
    /// The current bucket.
    tree: Tree,
    /// The finished buckets, with their root pages.
    buckets: Vec<(Vec<u8>, PageNumber)>,
}

impl Default for Writer {
    fn default() -> Self {
        let pages = Pages { out: Vec::new(), next: FIRST_PAGE, taken: FIRST_PAGE, only_measures: false };
        Writer { pages, tree: Tree::default(), buckets: Vec::new() }
    }
}

impl Writer {
    /// Returns a writer for the first pass. It arrives at the same [`Layout`], but copies no value and returns no bytes.
    pub fn measuring() -> Writer {
        let mut writer = Writer::default();
        writer.pages.only_measures = true;
        writer
    }

    /// Adds a key to the current bucket. The key must sort after the previous key.
    ///
    /// # Errors
    /// The key does not sort after the previous key, is empty, or is too long for bbolt.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), BboltError> {
        let bytes = key.len();
        if !(1..=KEY_BYTES_MAX).contains(&bytes) {
            return Err(BboltError::damaged(self.pages.next, format!("invalid key length of {bytes} bytes")));
        }
        if self.tree.last.as_ref().is_some_and(|last| key <= &last[..]) {
            return Err(BboltError::damaged(self.pages.next, "keys are out of order"));
        }
        self.tree.put(&mut self.pages, key, value, Link::Value);
        Ok(())
    }

    /// Finishes the current bucket under `name`, and starts a new bucket. Names must be in ascending order.
    pub fn end_bucket(&mut self, name: &str) {
        assert!(
            self.buckets.last().is_none_or(|(last, _)| &last[..] < name.as_bytes()),
            "buckets must be sorted"
        );
        let root = std::mem::take(&mut self.tree).finish(&mut self.pages);
        self.buckets.push((name.as_bytes().to_vec(), root));
    }

    /// Finishes the file. Returns the remaining pages, and the layout for the meta pages.
    pub fn finish(mut self) -> (Vec<u8>, Layout) {
        let mut tree = Tree::default();
        for (name, root) in &self.buckets {
            // The page number is followed by the bucket's sequence, which etcd does not use.
            let value = [root.to_le_bytes(), [0; 8]].concat();
            tree.put(&mut self.pages, name, &value, Link::Bucket);
        }
        let root = tree.finish(&mut self.pages);
        (self.pages.out, Layout { root, end: self.pages.next })
    }

    /// Returns the size in bytes of the finished pages that the caller has not retrieved yet.
    pub fn ready_bytes(&self) -> usize {
        (self.pages.next - self.pages.taken) as usize * PAGE_BYTES
    }

    /// Removes and returns the pages finished since the previous call.
    pub fn take(&mut self) -> Vec<u8> {
        self.pages.taken = self.pages.next;
        // The next call will probably return as much, and growing the buffer would copy it several times.
        let next = Vec::with_capacity(self.pages.out.len() * 9 / 8);
        std::mem::replace(&mut self.pages.out, next)
    }
}

/// The finished pages, and the next page number.
#[derive(Debug)]
struct Pages {
    out: Vec<u8>,
    next: PageNumber,
    /// The first page that the caller has not retrieved.
    taken: PageNumber,
    only_measures: bool,
}

impl Pages {
    fn write(&mut self, node: &TreeNode) -> PageNumber {
        let number = self.next;
        let pages = node.bytes().div_ceil(PAGE_BYTES);
        self.next += pages as u64;
        if self.only_measures {
            return number;
        }

        let end = self.out.len() + pages * PAGE_BYTES;
        let count = u16::try_from(node.elements.len()).expect("a page holds at most a few hundred elements");
        let overflow = u32::try_from(pages - 1).expect("values are smaller than 16 TiB");
        self.out.extend_from_slice(&PageHeader { kind: node.kind, count, overflow }.encode(number));

        let mut heads = HEAD_BYTES * node.elements.len();
        let mut at = 0;
        for element in &node.elements {
            self.out.extend_from_slice(&element.head((heads + at) as u32));
            heads -= HEAD_BYTES;
            at += element.key_bytes + element.value_bytes;
        }

        self.out.extend_from_slice(&node.data);
        self.out.resize(end, 0);
        number
    }
}

/// The partially filled pages of a bucket's tree, or of the root tree.
#[derive(Debug)]
struct Tree {
    leaf: TreeNode,
    /// The branches, from the level above the leaves upwards.
    branches: Vec<TreeNode>,
    last: Option<Vec<u8>>,
}

impl Default for Tree {
    fn default() -> Self {
        Tree { leaf: TreeNode::new(PageKind::Leaf), branches: Vec::new(), last: None }
    }
}

impl Tree {
    fn put(&mut self, pages: &mut Pages, key: &[u8], value: &[u8], link: Link) {
        if !self.leaf.has_room(key.len() + value.len()) && !self.leaf.elements.is_empty() {
            self.end_leaf(pages);
        }
        self.leaf.push(key, value.len(), link);
        if !pages.only_measures {
            self.leaf.data.extend_from_slice(value);
        }

        let last = self.last.get_or_insert_default();
        last.clear();
        last.extend_from_slice(key);
    }

    fn end_leaf(&mut self, pages: &mut Pages) {
        let mut full = std::mem::replace(&mut self.leaf, TreeNode::new(PageKind::Leaf));
        let page = pages.write(&full);
        self.lead_to(pages, 0, full.first_key(), page);
        full.clear();
        self.leaf = full;
    }

    /// Adds a child page to the branch at `level`.
    fn lead_to(&mut self, pages: &mut Pages, level: usize, key: &[u8], page: PageNumber) {
        if level == self.branches.len() {
            self.branches.push(TreeNode::new(PageKind::Branch));
        }

        let branch = &mut self.branches[level];
        if !branch.has_room(key.len()) && branch.elements.len() >= CHILDREN_MIN {
            let held_back = branch.split_last();
            let full = std::mem::replace(branch, held_back);
            let written = pages.write(&full);
            self.lead_to(pages, level + 1, full.first_key(), written);
        }
        self.branches[level].push(key, 0, Link::Page(page));
    }

    /// Writes the remaining pages. Returns the root page of the tree.
    fn finish(mut self, pages: &mut Pages) -> PageNumber {
        if self.branches.is_empty() {
            return pages.write(&self.leaf);
        }

        self.end_leaf(pages);
        let mut level = 0;
        loop {
            let branch = std::mem::replace(&mut self.branches[level], TreeNode::new(PageKind::Branch));
            let page = pages.write(&branch);
            level += 1;
            if level == self.branches.len() {
                return page;
            }
            self.lead_to(pages, level, branch.first_key(), page);
        }
    }
}

/// The elements of a page that has not been written yet.
#[derive(Debug)]
struct TreeNode {
    kind: PageKind,
    elements: Vec<Element>,
    /// The concatenated keys and values. A writer that only measures leaves out the values.
    data: Vec<u8>,
    /// The length of the keys and values.
    data_bytes: usize,
}

#[derive(Debug)]
struct Element {
    key_bytes: usize,
    value_bytes: usize,
    link: Link,
}

/// The kind of an element.
#[derive(Clone, Copy, Debug)]
enum Link {
    Value,
    Bucket,
    Page(PageNumber),
}

impl Element {
    /// Encodes the element header; `position` is relative to the start of that header.
    fn head(&self, position: u32) -> [u8; HEAD_BYTES] {
        let [key, value] = [self.key_bytes, self.value_bytes].map(|bytes| (bytes as u32).to_le_bytes());
        let position = position.to_le_bytes();
        let parts = match self.link {
            Link::Value => [[0; 4], position, key, value],
            Link::Bucket => [1_u32.to_le_bytes(), position, key, value],
            Link::Page(page) => {
                let page = page.to_le_bytes();
                let half = |at: usize| [page[at], page[at + 1], page[at + 2], page[at + 3]];
                [position, key, half(0), half(4)]
            }
        };

        let mut head = [0; HEAD_BYTES];
        head.copy_from_slice(parts.as_flattened());
        head
    }
}

impl TreeNode {
    fn new(kind: PageKind) -> TreeNode {
        TreeNode { kind, elements: Vec::new(), data: Vec::new(), data_bytes: 0 }
    }

    fn clear(&mut self) {
        self.elements.clear();
        self.data.clear();
        self.data_bytes = 0;
    }

    /// Returns the node's size on disk in bytes, excluding the padding of the last page.
    fn bytes(&self) -> usize {
        HEAD_BYTES * (self.elements.len() + 1) + self.data_bytes
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.bytes() + HEAD_BYTES + bytes <= FULL_BYTES
    }

    /// Adds an element with its key. The caller appends the value.
    fn push(&mut self, key: &[u8], value_bytes: usize, link: Link) {
        self.elements.push(Element { key_bytes: key.len(), value_bytes, link });
        self.data.extend_from_slice(key);
        self.data_bytes += key.len() + value_bytes;
    }

    fn first_key(&self) -> &[u8] {
        &self.data[..self.elements.first().map_or(0, |first| first.key_bytes)]
    }

    /// Moves the last element of a branch into a new branch.
    fn split_last(&mut self) -> TreeNode {
        let elements: Vec<Element> = self.elements.pop().into_iter().collect();
        let data_bytes = elements.first().map_or(0, |last| last.key_bytes);
        self.data_bytes -= data_bytes;
        TreeNode { kind: self.kind, elements, data: self.data.split_off(self.data_bytes), data_bytes }
    }
}
