//! An archive in a bucket of S3 or of a compatible store.

use std::io::Read;

use s3::{Bucket, Names};

use super::Storage;
use crate::Error;

impl Storage for Bucket {
    fn list(&self, names: Names<'_>, visit: &mut dyn FnMut(&str, u64)) -> Result<(), Error> {
        Ok(Bucket::list(self, names, visit)?)
    }

    fn put(&self, name: &str, contents: &mut dyn Read, bytes: u64) -> Result<(), Error> {
        Ok(Bucket::put(self, name, contents, bytes)?)
    }

    fn get(&self, name: &str) -> Result<Option<Box<dyn Read>>, Error> {
        Ok(Bucket::get(self, name)?)
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        Ok(Bucket::delete(self, name)?)
    }
}
