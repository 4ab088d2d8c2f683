//! The ways in which a client makes several commands one unit.

use super::gateway::{Answer, Connection, Reply};
use super::workload::WorkloadState;

/// Runs each argument as a command. It would swallow any error that a script can catch.
const BODY: &str = "local replies = {} for at, command in ipairs(ARGV) do local words = {} \
    for word in string.gmatch(command, '%S+') do words[#words + 1] = word end \
    replies[at] = redis.pcall(unpack(words)) end return replies";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Plain,
    Multi,
    Eval,
    EvalSha,
    Fcall,
}

/// The requests of a unit.
pub struct Unit {
    way: Way,
    requests: Vec<String>,
}

impl WorkloadState {
    /// Makes a unit of `commands`, in any way. A script declares all, some or none of its keys.
    pub async fn unit(&self, redis: &mut Connection, commands: Vec<String>) -> Answer<Unit> {
        let ways = [Way::Multi, Way::Multi, Way::Eval, Way::EvalSha, Way::Fcall];
        let is_plain = commands.len() == 1 && self.below(5) > 0;
        let way = if is_plain { Way::Plain } else { ways[self.below(ways.len() as u64) as usize] };
        let call = match way {
            Way::Plain => return Ok(Unit { way, requests: commands }),
            Way::Multi => {
                let requests = [vec!["MULTI".to_owned()], commands, vec!["EXEC".to_owned()]].concat();
                return Ok(Unit { way, requests });
            }
            Way::Eval => format!("EVAL \"{BODY}\""),
            Way::EvalSha => format!("EVALSHA {}", self.sha(redis).await?),
            Way::Fcall => self.load_function(redis).await.map(|()| "FCALL run".to_owned())?,
        };
        let keys = commands.iter().filter_map(|command| command.split(' ').nth(1));
        let declared = [0, 1, usize::MAX, usize::MAX][self.below(4) as usize];
        let keys: Vec<&str> = keys.filter(|word| word.starts_with('r')).take(declared).collect();
        let request = format!("{call} {} {} '{}'", keys.len(), keys.join(" "), commands.join("' '"));
        Ok(Unit { way, requests: vec![request] })
    }

    /// Sends units as one pipeline. Gives the replies to the commands of each.
    pub async fn send(&self, redis: &mut Connection, units: &[Unit]) -> Vec<Answer<Vec<Reply>>> {
        let requests: Vec<String> = units.iter().flat_map(|unit| unit.requests.clone()).collect();
        let mut answers = redis.pipeline(&requests).await.into_iter();
        let replies = |unit: &Unit| {
            let reply = answers.nth(unit.requests.len() - 1).expect("an answer for each request")?;
            self.context.count(&format!("Redis units: {:?}", unit.way), 1);
            Ok(if unit.way == Way::Plain { vec![reply] } else { reply.parts().to_vec() })
        };
        units.iter().map(replies).collect()
    }

    pub async fn atomically(&self, redis: &mut Connection, commands: Vec<String>) -> Answer<Vec<Reply>> {
        let unit = self.unit(redis, commands).await?;
        self.send(redis, &[unit]).await.remove(0)
    }

    /// Once one gateway has acknowledged the script, all must know it.
    async fn sha(&self, redis: &mut Connection) -> Answer<String> {
        if let Some(sha) = self.history.lock().sha.clone() {
            return Ok(sha);
        }
        let sha = redis.ask(format!("SCRIPT LOAD \"{BODY}\"")).await?.word().to_owned();
        self.history.lock().sha = Some(sha.clone());
        Ok(sha)
    }

    /// Once one gateway has acknowledged the function, all must know it.
    async fn load_function(&self, redis: &mut Connection) -> Answer<()> {
        if !self.history.lock().has_function {
            let code =
                format!("#!lua name=sim\\nredis.register_function('run', function(_, ARGV) {BODY} end)");
            redis.ask(format!("FUNCTION LOAD REPLACE \"{code}\"")).await?;
            self.history.lock().has_function = true;
        }
        Ok(())
    }
}
