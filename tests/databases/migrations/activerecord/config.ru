require_relative "models"

class DirectUser < ActiveRecord::Base
  establish_connection(url: ENV.fetch("DATABASE_URL_DIRECT"), pool: 30)
  self.table_name = "users"
  self.ignored_columns = User.ignored_columns
end

run(lambda do |request|
  number = request["PATH_INFO"][/\d+/] or next [200, {}, []]
  model = number.to_i.odd? ? User : DirectUser
  model.connection_pool.with_connection do
    user = model.find(model.create!(number:, name: "Ada", visits: 0).id)
    user.update!(visits: user.visits + 1)
    [201, {}, [user.city.to_s]]
  end
end)
